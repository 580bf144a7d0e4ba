//! The value of `client-output-buffer-limit`. Only the classes that were set are stored; the others follow each node's configuration.

use std::fmt;

use super::form::bytes;

pub(crate) const NAME: &str = "client-output-buffer-limit";
/// The client classes. No client is a replica, so `slave` has no effect.
const CLASSES: [&str; 3] = ["normal", "slave", "pubsub"];
/// The replies of a pipeline are collected before they are sent, so a lower `normal` limit would close clients that do read.
pub(crate) const NORMAL_BYTES_MIN: usize = 1 << 20;

/// The limits of one class; 0 bytes for none.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Limit {
    hard_bytes: usize,
    soft_bytes: usize,
    soft_seconds: u64,
}

impl Limit {
    /// The hard limit; `usize::MAX` if there is none.
    pub(crate) fn max_bytes(self) -> usize {
        match self.hard_bytes {
            0 => usize::MAX,
            bytes => bytes,
        }
    }

    /// The seconds for which `bytes` of output may stay queued; `None` if they are below the soft limit.
    pub(crate) fn seconds_for(self, bytes: usize) -> Option<u64> {
        (1..=bytes)
            .contains(&self.soft_bytes)
            .then_some(self.soft_seconds)
    }
}

/// The limits of each class, in the order of [`CLASSES`].
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct OutputLimits(pub(crate) [Option<Limit>; 3]);

impl OutputLimits {
    pub(crate) fn configured(normal_bytes: usize, pubsub_bytes: usize) -> OutputLimits {
        OutputLimits([normal_bytes, 0, pubsub_bytes].map(|hard_bytes| {
            Some(Limit {
                hard_bytes,
                ..Limit::default()
            })
        }))
    }

    /// Parses a value of the setting. The errors are those of Redis.
    pub(crate) fn parse(text: &str) -> Result<OutputLimits, &'static str> {
        let text = text.to_ascii_lowercase().replace("replica", "slave");
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        let (groups, []) = words.as_chunks::<4>() else {
            return Err("Wrong number of arguments in buffer limit configuration.");
        };
        let size = |text| usize::try_from(bytes(text)?).ok();
        let mut limits = OutputLimits::default();
        for &[class, hard, soft, seconds] in groups {
            let class = CLASSES.iter().position(|it| *it == class);
            let class =
                class.ok_or("Invalid client class specified in buffer limit configuration.")?;
            let (Some(hard_bytes), Some(soft_bytes), Ok(soft_seconds)) =
                (size(hard), size(soft), seconds.parse())
            else {
                return Err(
                    "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
                );
            };
            limits.0[class] = Some(Limit {
                hard_bytes,
                soft_bytes,
                soft_seconds,
            });
        }
        Ok(limits)
    }

    /// Reads a stored value.
    pub(crate) fn of(text: Option<&[u8]>) -> OutputLimits {
        OutputLimits::parse(&String::from_utf8_lossy(text.unwrap_or_default())).unwrap_or_default()
    }

    /// Fills in the unset classes from `other`.
    pub(crate) fn or(self, other: OutputLimits) -> OutputLimits {
        OutputLimits(std::array::from_fn(|at| self.0[at].or(other.0[at])))
    }
}

impl fmt::Display for OutputLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups = CLASSES.iter().zip(self.0).filter_map(|(class, limit)| {
            limit.map(|it| {
                format!(
                    "{class} {} {} {}",
                    it.hard_bytes, it.soft_bytes, it.soft_seconds
                )
            })
        });
        f.write_str(&groups.collect::<Vec<_>>().join(" "))
    }
}
