//! The cluster-wide settings, as the map carries them from shard 0 to all nodes. This crate does not know their content.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

/// Settings in any form that can be encoded. Shard 0 passes them decoded, so that a change does not cost as much as encoding all of them.
pub trait SettingsSource: Any + Send + Sync {
    /// The encoding that is stored and sent. It may be computed at the first call.
    fn bytes(&self) -> &Arc<Vec<u8>>;

    /// The approximate length of the encoding, without computing it.
    fn size_bytes(&self) -> usize;
}

impl SettingsSource for Arc<Vec<u8>> {
    fn bytes(&self) -> &Arc<Vec<u8>> {
        self
    }

    fn size_bytes(&self) -> usize {
        self.len()
    }
}

/// One version of the settings.
#[derive(Clone)]
pub struct Settings {
    /// Rises with each change; 0 before any setting was set.
    pub version: u64,
    /// The content.
    pub source: Arc<dyn SettingsSource>,
}

impl Settings {
    /// Settings that are known only by their encoding.
    pub fn encoded(version: u64, bytes: impl Into<Arc<Vec<u8>>>) -> Settings {
        let source = Arc::new(bytes.into());
        Settings { version, source }
    }

    /// The encoding that is stored and sent.
    pub fn bytes(&self) -> &Arc<Vec<u8>> {
        self.source.bytes()
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Settings::encoded(0, Vec::new())
    }
}

impl PartialEq for Settings {
    fn eq(&self, other: &Settings) -> bool {
        self.version == other.version
            && (Arc::ptr_eq(&self.source, &other.source) || self.bytes() == other.bytes())
    }
}

impl Eq for Settings {}

/// Omits the content, because some settings are secret.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Settings({})", self.version)
    }
}
