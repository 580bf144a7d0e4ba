//! The settings of tiering, with the two environment variables that tests use.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use runtime::tiering::{Access, Hook, Settings};

use crate::config::Config;

/// `cold` turns tiering on, and moves every value to disk as soon as possible.
pub(crate) const TEST_MODE: &str = "PICCOLO_TEST_TIERING";
/// Delays each read of a segment.
pub(crate) const TEST_READ_DELAY: &str = "PICCOLO_TEST_READ_DELAY_MS";
/// The limit in that mode if none is configured.
const TEST_LIMIT_BYTES: u64 = 1 << 40;

pub(crate) fn settings(config: &Config) -> Result<Settings> {
    let variable = |name| std::env::var(name).ok().filter(|it| !it.is_empty());
    let mut settings = Settings {
        disk_limit_bytes: config.tiering.disk_limit.map(|size| size.bytes()),
        skips_damaged_writes: config.tiering.skip_damaged_writes,
        ..Settings::default()
    };
    match variable(TEST_MODE).as_deref() {
        None => {}
        Some("cold") => {
            settings.disk_limit_bytes.get_or_insert(TEST_LIMIT_BYTES);
            (settings.min_bytes, settings.is_cold) = (0, true);
        }
        Some(other) => bail!("{TEST_MODE} is {other:?}, expected \"cold\""),
    }
    if let Some(text) = variable(TEST_READ_DELAY) {
        let expected = || format!("{TEST_READ_DELAY} is {text:?}, expected milliseconds");
        let delay = Duration::from_millis(text.parse().with_context(expected)?);
        settings.hook = Hook::new(move |access, work| {
            if access == Access::Read {
                std::thread::sleep(delay);
            }
            work();
        });
    }
    Ok(settings)
}
