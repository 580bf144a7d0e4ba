//! This node's view of the cluster's settings.
//!
//! `CONFIG SET` changes them durably for all nodes ([`coordinator::settings`]). They are stored in the state of shard 0
//! ([`keyspace::Settings`]), and [`runtime::Store`] reports each newer version. Settings that commands read often are cached as atomic
//! integers.

pub(crate) mod events;
mod form;
pub(crate) mod initial;
pub(crate) mod node_passwords;
pub(crate) mod output_limits;
pub(crate) mod table;

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use coordinator::acl::Password;

use output_limits::OutputLimits;
use table::Setting;

/// Defines [`Number`] and [`NUMBERS`] from one list.
macro_rules! numbers {
    ($($number:ident = $name:literal,)*) => {
        /// The settings that are cached as integers, with 1 and 0 for `yes` and `no`. [`table`] describes them.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Number { $($number,)* }

        /// Each [`Number`] with the name of its setting, in declaration order.
        const NUMBERS: &[(Number, &str)] = &[$((Number::$number, $name),)*];
    };
}

numbers! {
    SlowlogLogSlowerThan = "slowlog-log-slower-than",
    SlowlogMaxLen = "slowlog-max-len",
    LatencyMonitorThreshold = "latency-monitor-threshold",
    LatencyTracking = "latency-tracking",
    AcllogMaxLen = "acllog-max-len",
    Timeout = "timeout",
    Databases = "databases",
    TrackingTableMaxKeys = "tracking-table-max-keys",
    MaxMemory = "maxmemory",
    TcpKeepalive = "tcp-keepalive",
    ServeStaleData = "replica-serve-stale-data",
}

/// Refuses a value, in its stored form, that asks for a safeguard which Piccolo would not provide. An example is a `min-replicas-to-write`
/// above the number of followers in a majority of `voters`.
pub(crate) fn check_protection(name: &str, value: &str, voters: usize) -> Result<(), String> {
    let followers = voters / 2;
    Err(match name {
        "aof-load-truncated" if value == "no" => {
            "an incomplete write at the end of the log is always truncated at startup".into()
        }
        "min-replicas-to-write" if value.parse().is_ok_and(|wanted: usize| wanted > followers) => {
            format!(
                "a write waits for a majority, which is {followers} besides the leader; raise the replication factor, or use WAIT"
            )
        }
        "oom-score-adj" if value != "no" => {
            "the node does not adjust its OOM score; set it in the service manager".into()
        }
        _ => return Ok(()),
    })
}

/// For `PICCOLO STATUS`: a warning for each stored value that `check_protection` would now refuse.
pub fn protection_warnings(store: &runtime::Store, voters: usize) -> Vec<String> {
    // `voters` is 0 until each shard's leader has reported. Until then, assume that there are enough.
    let voters = if voters == 0 { usize::MAX } else { voters };
    let settings = store.settings();
    let warnings = table::SETTINGS.iter().filter_map(|&Setting { name, .. }| {
        let value = String::from_utf8_lossy(settings.get(name)?);
        let why = check_protection(name, &value, voters).err()?;
        Some(format!("{name} {value} has no effect: {why}"))
    });
    warnings.collect()
}

/// The newest settings that this node knows.
pub(crate) struct Settings {
    known: RwLock<Arc<keyspace::Settings>>,
    numbers: [AtomicI64; NUMBERS.len()],
    /// The password of the configuration file, which applies unless the cluster has `requirepass`.
    file_password: Option<Password>,
}

impl Settings {
    /// Starts with the default values.
    pub(crate) fn new(file_password: Option<&str>) -> Settings {
        let file_password = file_password.and_then(|password| Password::of(password.as_bytes()));
        let settings = Settings {
            known: RwLock::default(),
            numbers: Default::default(),
            file_password,
        };
        settings.follow(&Arc::default());
        settings
    }

    /// Adopts a newer version of the settings.
    pub(crate) fn follow(&self, newer: &Arc<keyspace::Settings>) {
        *self.known.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(newer);
        for &(number, name) in NUMBERS {
            let text = self.text_of(name);
            let value = match text.as_str() {
                "yes" => 1,
                text => text.parse().unwrap_or_default(),
            };
            self.numbers[number as usize].store(value, Ordering::Relaxed);
        }
    }

    fn known(&self) -> RwLockReadGuard<'_, Arc<keyspace::Settings>> {
        self.known.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The cached value of a numeric setting.
    #[inline]
    pub(crate) fn number(&self, number: Number) -> i64 {
        self.numbers[number as usize].load(Ordering::Relaxed)
    }

    /// The number of databases.
    pub(crate) fn db_count(&self) -> usize {
        self.number(Number::Databases) as usize
    }

    /// Whether `READONLY` takes effect.
    pub(crate) fn serves_stale_data(&self) -> bool {
        self.number(Number::ServeStaleData) != 0
    }

    /// The current value, in its stored form.
    pub(crate) fn text(&self, setting: &Setting) -> String {
        match self.known().get(setting.name) {
            Some(text) => String::from_utf8_lossy(text).into_owned(),
            None => setting.default.to_owned(),
        }
    }

    /// The current value of the setting with this name.
    ///
    /// # Panics
    /// If there is no such setting.
    pub(crate) fn text_of(&self, name: &str) -> String {
        let setting = table::by_name(name.as_bytes());
        self.text(setting.expect("the setting is in the table"))
    }

    /// The classes of `client-output-buffer-limit` that were set.
    pub(crate) fn output_limits(&self) -> OutputLimits {
        OutputLimits::of(self.known().get(output_limits::NAME))
    }

    /// `None` if `activedefrag` is off.
    pub(crate) fn defrag(&self) -> Option<runtime::DefragSettings> {
        let number = |name| self.text_of(name).parse::<usize>().unwrap_or_default();
        (self.text_of("activedefrag") == "yes").then(|| runtime::DefragSettings {
            ignore_bytes: number("active-defrag-ignore-bytes"),
            ignore_percent: number("active-defrag-threshold-lower"),
            cpu_percent: ["active-defrag-cycle-min", "active-defrag-cycle-max"]
                .map(|it| number(it) as u32),
        })
    }

    /// The password that clients need, if any.
    pub(crate) fn password(&self) -> Option<Password> {
        let known = self.known();
        match known.get("requirepass") {
            Some(text) => Password::of_text(text),
            None => (self.file_password.clone()).or_else(|| node_passwords::inherited(&known)),
        }
    }

    /// Whether a password would apply without `requirepass`.
    pub(crate) fn has_configured_password(&self) -> bool {
        self.file_password.is_some() || node_passwords::inherited(&self.known()).is_some()
    }

    /// Whether the effective password is the `redis.password` of other nodes.
    pub(crate) fn inherits_password(&self) -> bool {
        let known = self.known();
        self.file_password.is_none()
            && known.get("requirepass").is_none()
            && node_passwords::inherited(&known).is_some()
    }

    /// Whether the effective password differs from the one in the configuration file.
    pub(crate) fn overrules_file(&self) -> bool {
        self.file_password.is_some() && self.password() != self.file_password
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(pairs: &[(&str, &str)]) -> Arc<keyspace::Settings> {
        let mut keyspace = keyspace::ShardState::new(1);
        let changes: Vec<_> = pairs
            .iter()
            .map(|(name, text)| (*name, Some(text.as_bytes())))
            .collect();
        keyspace.change_settings(&changes).unwrap();
        Arc::new(keyspace.settings().clone())
    }

    #[test]
    fn numbers_follow_and_go_back_to_their_defaults() {
        let settings = Settings::new(None);
        for (index, &(number, _)) in NUMBERS.iter().enumerate() {
            assert_eq!(number as usize, index);
        }
        assert_eq!(settings.number(Number::SlowlogLogSlowerThan), 10_000);
        assert_eq!(settings.number(Number::LatencyTracking), 1);
        let slower = [
            ("slowlog-log-slower-than", "-1"),
            ("latency-tracking", "no"),
        ];
        settings.follow(&known(&slower));
        assert_eq!(settings.number(Number::SlowlogLogSlowerThan), -1);
        assert_eq!(settings.number(Number::LatencyTracking), 0);
        settings.follow(&Arc::default());
        assert_eq!(settings.number(Number::SlowlogLogSlowerThan), 10_000);
    }

    #[test]
    fn the_password_of_the_file_holds_until_the_cluster_says_otherwise() {
        let settings = Settings::new(Some("of the file"));
        let is = |password: &str| {
            let expected = settings.password();
            expected.is_some_and(|expected| expected.is(password.as_bytes()))
        };
        assert!(is("of the file") && !settings.overrules_file());
        let digest = Password::of(b"of the cluster").map(|password| password.text());
        settings.follow(&known(&[("requirepass", &digest.unwrap_or_default())]));
        assert!(is("of the cluster") && !is("of the file") && settings.overrules_file());
        settings.follow(&known(&[("requirepass", "")]));
        assert!(settings.password().is_none() && settings.overrules_file());
    }
}
