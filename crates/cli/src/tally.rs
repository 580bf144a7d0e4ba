//! What became of the keys.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use serde_json::json;

use crate::bench::thousands;

const EXAMPLES: usize = 3;
/// A longer name is cut.
const EXAMPLE_LETTERS: usize = 40;

/// Several of the same kind.
#[derive(Debug, Default)]
pub(crate) struct Several {
    count: u64,
    /// Some of their names.
    examples: Vec<String>,
}

impl Several {
    pub(crate) fn add(&mut self, name: &[u8]) {
        self.count += 1;
        if self.examples.len() < EXAMPLES {
            self.examples.push(shown(name));
        }
    }

    /// Reverses [`Several::add`].
    pub(crate) fn remove(&mut self, name: &[u8]) {
        self.count -= 1;
        self.examples.retain(|it| *it != shown(name));
    }

    /// So many, of unknown names.
    pub(crate) fn counted(count: u64) -> Several {
        Several {
            count,
            examples: Vec::new(),
        }
    }

    pub(crate) fn json(&self, reason: &str) -> serde_json::Value {
        json!({ "reason": reason, "count": self.count, "examples": self.examples })
    }

    pub(crate) fn join(&mut self, other: Several) {
        self.count += other.count;
        self.examples.extend(other.examples);
        self.examples.truncate(EXAMPLES);
    }

    /// Such as `1,200 (a, b, c and others)`.
    pub(crate) fn told(&self) -> String {
        if self.examples.is_empty() {
            return thousands(self.count);
        }
        let others = match self.count > self.examples.len() as u64 {
            true => " and others",
            false => "",
        };
        let examples = self
            .examples
            .iter()
            .map(|it| if it.is_empty() { "\"\"" } else { it });
        let (count, examples) = (thousands(self.count), Vec::from_iter(examples).join(", "));
        format!("{count} ({examples}{others})")
    }
}

/// A name for people: on one line and not too long.
pub(crate) fn shown(name: &[u8]) -> String {
    let text = String::from_utf8_lossy(name);
    let mut letters = text.chars().flat_map(char::escape_debug);
    let mut shown: String = letters.by_ref().take(EXAMPLE_LETTERS).collect();
    if letters.next().is_some() {
        shown.push_str("...");
    }
    shown
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    /// Keys that were restored, and what their values take in Redis's own form.
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// Keys that have expired, or that a running source deleted before they were read.
    pub(crate) expired: u64,
    /// Libraries of functions that were loaded.
    pub(crate) libraries: u64,
    /// Search indexes that were created, and their aliases.
    pub(crate) indexes: u64,
    pub(crate) aliases: u64,
    /// Commands of an AOF or a replication stream that were sent to the target.
    pub(crate) commands: u64,
    /// What was there already.
    pub(crate) present: Several,
    /// What was not taken, by the reason.
    refused: BTreeMap<String, Several>,
}

impl Tally {
    pub(crate) fn add_key(&mut self, bytes: usize) {
        self.keys += 1;
        self.bytes += bytes as u64;
    }

    pub(crate) fn refuse(&mut self, reason: &str, name: &[u8]) {
        self.refused.entry(reason.to_owned()).or_default().add(name);
    }

    /// As [`Tally::refuse`], for `count` items of which `name` is one.
    pub(crate) fn refuse_many(&mut self, reason: &str, count: u64, name: &[u8]) {
        let several = Several {
            count,
            examples: vec![shown(name)],
        };
        self.refused
            .entry(reason.to_owned())
            .or_default()
            .join(several);
    }

    pub(crate) fn into_refused(self) -> impl Iterator<Item = Several> {
        self.refused.into_values()
    }

    pub(crate) fn join(&mut self, other: Tally) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.expired += other.expired;
        self.libraries += other.libraries;
        self.indexes += other.indexes;
        self.aliases += other.aliases;
        self.commands += other.commands;
        self.present.join(other.present);
        for (reason, several) in other.refused {
            self.refused.entry(reason).or_default().join(several);
        }
    }

    /// How many keys the target has by now.
    pub(crate) fn arrived(&self) -> u64 {
        self.keys + self.present.count
    }

    /// Whether the target has all that the source had.
    pub(crate) fn is_whole(&self) -> bool {
        self.refused.is_empty()
    }

    /// For people.
    pub(crate) fn write(
        &self,
        source: &str,
        elapsed: Duration,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let seconds = elapsed.as_secs_f64();
        writeln!(
            out,
            "imported {} from {source} in {seconds:.1} s: {} keys/s, {}/s",
            self.told(),
            thousands(per_second(self.keys, elapsed)),
            size(per_second(self.bytes, elapsed)),
        )?;
        if self.commands > 0 {
            writeln!(out, "commands replayed: {}", thousands(self.commands))?;
        }
        if self.expired > 0 {
            writeln!(out, "expired keys: {}", thousands(self.expired))?;
        }
        if self.present.count > 0 {
            writeln!(
                out,
                "skipped because they already exist (--replace overwrites them): {}",
                self.present.told()
            )?;
        }
        if !self.refused.is_empty() {
            writeln!(out, "not imported:")?;
        }
        self.write_refused(out)
    }

    /// One indented line for each reason.
    pub(crate) fn write_refused(&self, out: &mut dyn Write) -> io::Result<()> {
        for (reason, several) in &self.refused {
            writeln!(out, "  {reason}: {}", several.told())?;
        }
        Ok(())
    }

    /// What was imported.
    pub(crate) fn told(&self) -> String {
        let keys = match self.keys {
            1 => "1 key".to_owned(),
            keys => format!("{} keys", thousands(keys)),
        };
        let others = [
            (self.libraries, "function library", "function libraries"),
            (self.indexes, "search index", "search indexes"),
            (self.aliases, "alias", "aliases"),
        ];
        let mut parts = vec![keys];
        parts.extend(others.iter().filter_map(|(count, one, many)| match count {
            0 => None,
            1 => Some(format!("1 {one}")),
            _ => Some(format!("{count} {many}")),
        }));
        let last = parts.pop_if(|_| others.iter().any(|it| it.0 > 0));
        let last = last.map_or(String::new(), |it| format!(" and {it}"));
        format!("{}{last}, {},", parts.join(", "), size(self.bytes))
    }

    /// For programs.
    pub(crate) fn json(&self, source: &str, elapsed: Duration) -> serde_json::Value {
        let refused = self.refused.iter();
        json!({
            "source": source,
            "keys": self.keys,
            "bytes": self.bytes,
            "expired": self.expired,
            "libraries": self.libraries,
            "search_indexes": self.indexes,
            "search_aliases": self.aliases,
            "seconds": elapsed.as_secs_f64(),
            "present": { "count": self.present.count, "examples": self.present.examples },
            "not_taken": refused.map(|(reason, several)| several.json(reason)).collect::<Vec<_>>(),
        })
    }
}

pub(crate) fn per_second(count: u64, elapsed: Duration) -> u64 {
    (count as f64 / elapsed.as_secs_f64().max(0.001)) as u64
}

/// Bytes for people.
pub(crate) fn size(bytes: u64) -> String {
    let (mut number, mut unit) = (bytes as f64, "B");
    for larger in ["KiB", "MiB", "GiB", "TiB"] {
        if number < 1024.0 {
            break;
        }
        (number, unit) = (number / 1024.0, larger);
    }
    match unit {
        "B" => format!("{bytes} B"),
        _ => format!("{number:.1} {unit}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_see_what_was_not_taken_with_examples() {
        let mut tally = Tally::default();
        for number in 0..1200 {
            tally.add_key(1000);
            tally.present.add(format!("there:{number}").as_bytes());
        }
        let mut other = Tally::default();
        other.refuse("values of the module type ReJSON-RL", b"doc:1\n");
        other.refuse("values of the module type ReJSON-RL", &[b'x'; 100]);
        tally.join(other);
        assert!(!tally.is_whole());
        let mut out = Vec::new();
        tally
            .write("dump.rdb", Duration::from_secs(2), &mut out)
            .unwrap();
        let expected = [
            "imported 1,200 keys, 1.1 MiB, from dump.rdb in 2.0 s: 600 keys/s, 585.9 KiB/s",
            "skipped because they already exist (--replace overwrites them): 1,200 (there:0, there:1, there:2 and others)",
            "not imported:",
            &format!(
                "  values of the module type ReJSON-RL: 2 (doc:1\\n, {}...)",
                "x".repeat(40)
            ),
            "",
        ];
        let expected = expected.join("\n");
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn sizes_have_the_unit_that_suits() {
        for (bytes, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1536, "1.5 KiB"),
            (3 << 30, "3.0 GiB"),
            (3 << 40, "3.0 TiB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }
}
