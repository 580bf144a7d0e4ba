//! Writes of new keys, which fill the memory.

use serde::{Deserialize, Serialize};

use super::PREFIX;

/// The keys are in so many slots. The tables for all slots would alone exceed the small limits of plans.
const SLOTS: u32 = 4;

/// One atomic write of keys that nothing else writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fill {
    /// Unique in a plan.
    pub number: u32,
    /// How it is sent.
    pub form: Form,
    /// The length of each value.
    pub value_bytes: usize,
    /// Whether its keys have a TTL, which outlasts any run and any jump of a clock.
    pub has_ttl: bool,
}

/// The commands of a [`Fill`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Form {
    /// One SET.
    Set,
    /// Two in a transaction.
    Multi,
    /// Two in a script.
    Script,
}

impl Fill {
    pub(crate) fn keys(self) -> Vec<String> {
        let count = if self.form == Form::Set { 1 } else { 2 };
        (0..count)
            .map(|it| {
                format!(
                    "{PREFIX}fill:{{{}}}{}",
                    (self.number + it) % SLOTS,
                    self.number
                )
            })
            .collect()
    }

    pub(super) fn commands(self) -> String {
        let rest = "x".repeat(self.value_bytes) + if self.has_ttl { "|ex|2000000000" } else { "" };
        let sets = self
            .keys()
            .iter()
            .map(|key| format!("set|{key}|{rest}"))
            .collect::<Vec<_>>()
            .join(";");
        match self.form {
            Form::Set => sets,
            Form::Multi => format!("multi;{sets};exec"),
            Form::Script => {
                let keys = self.keys().join("|");
                format!(
                    "eval|for i=1,2 do redis.call('set',KEYS[i],unpack(ARGV)) end return 1|2|{keys}|{rest}"
                )
            }
        }
    }
}
