//! Passes the settings of shard 0 through the cluster map. They are encoded only when the map is stored or sent.

use std::any::Any;
use std::sync::Arc;

use cluster_map::{ClusterMap, SettingsSource};
use keyspace::{Settings, ShardState};

struct Decoded(Settings);

impl SettingsSource for Decoded {
    fn bytes(&self) -> &Arc<Vec<u8>> {
        self.0.encoded()
    }

    fn size_bytes(&self) -> usize {
        self.0.text_bytes()
    }
}

/// Copies the settings of shard 0 into the map. Returns whether they have changed.
pub(crate) fn follow_settings(map: Option<&mut ClusterMap>, keyspace: &ShardState) -> bool {
    let settings = keyspace.settings();
    let Some(map) = map.filter(|map| map.settings.version != settings.version()) else {
        return false;
    };
    map.set_settings(cluster_map::Settings {
        version: settings.version(),
        source: Arc::new(Decoded(settings.clone())),
    });
    true
}

/// The settings in a map. If they must be decoded, the result shares its unchanged parts with `similar`.
///
/// # Errors
/// Describes the malformation if the map's bytes are invalid.
pub fn settings_of(
    of_map: &cluster_map::Settings,
    similar: &Settings,
) -> Result<Settings, &'static str> {
    let source: &dyn Any = &*of_map.source;
    match source.downcast_ref() {
        Some(Decoded(settings)) => Ok(settings.clone()),
        None => similar.decode_similar(of_map.bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if anything asks for the encoding.
    struct Unencodable;

    impl SettingsSource for Unencodable {
        fn bytes(&self) -> &Arc<Vec<u8>> {
            panic!("the settings were encoded")
        }

        fn size_bytes(&self) -> usize {
            0
        }
    }

    #[test]
    fn settings_are_equal_whether_they_are_passed_decoded_or_encoded() {
        let changes = [("timeout", Some(&b"5"[..]))];
        let settings = Settings::default().changed(&changes).unwrap();
        let (version, source) = (settings.version(), Arc::new(Decoded(settings.clone())));
        let decoded = cluster_map::Settings { version, source };
        let encoded = cluster_map::Settings::encoded(version, decoded.bytes().to_vec());
        assert_eq!(decoded, encoded);
        for passed in [decoded, encoded] {
            assert_eq!(
                settings_of(&passed, &Settings::default()),
                Ok(settings.clone())
            );
        }
    }

    #[test]
    fn comparing_versions_or_clones_encodes_nothing() {
        let [one, other] = [1, 2].map(|version| cluster_map::Settings {
            version,
            source: Arc::new(Unencodable),
        });
        assert_eq!(one.clone(), one);
        assert_ne!(one, other);
    }
}
