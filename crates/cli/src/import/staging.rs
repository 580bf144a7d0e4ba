//! Builds a large value under a temporary name, in many transactions, and then renames it.
//!
//! Each transaction reads the temporary key's expiry time and moves it forward. An unexpected time shows that a transaction ran
//! twice, that the key was evicted, or that another importer uses it. The key of a killed importer expires, unless the next run
//! removes it first.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, anyhow, bail, ensure};
use base::Slot;
use rdb::Overflow;
use resp::Value;
use resp::client::request;

use super::split::split;
use crate::link::{Link, Patience, may_pass};

const TRANSACTION_BYTES: usize = 1 << 20;
const TTL_MILLIS: u64 = 10 * 60 * 1000;
/// After this many `OOM` replies to one transaction, about 3 s, a replacement gives up: the old value may be in its way.
const OOM_REPLIES_MAX: u32 = 7;
const ABORTED: &str = "EXECABORT Transaction discarded because of: ";

/// Why a value was not loaded, although the import can go on.
#[derive(Debug)]
pub(super) enum Setback {
    /// The temporary key is not as expected. Another attempt may succeed.
    Disturbed,
    /// With this error.
    Refused(String),
}

impl fmt::Display for Setback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Setback::Disturbed => f.write_str("evicted or changed while loading"),
            Setback::Refused(text) => write!(f, "refused with {text}"),
        }
    }
}

/// One attempt to load a key.
pub(super) struct Staging<'a, 's> {
    link: &'a mut Link<'s>,
    stop: &'s AtomicBool,
    db: u64,
    key: &'a [u8],
    replace: bool,
    /// The commands of the next transaction, and their number.
    commands: (Vec<u8>, usize),
    /// The temporary key's `PEXPIRETIME` after the last transaction.
    expires_at: Value,
    /// Grows with each transaction, so that two in one millisecond differ.
    ttl_millis: u64,
}

/// A name with the key's prefix and slot, and therefore on its shard.
fn temporary_name(key: &[u8], first: u64) -> Vec<u8> {
    let slot = Slot::of_key(key);
    let mut names = (first..).map(|n| [key, format!("~piccolo-import-{n}").as_bytes()].concat());
    let name = names.find(|name| Slot::of_key(name) == slot);
    name.expect("the numbers reach every slot")
}

impl<'a, 's> Staging<'a, 's> {
    pub(super) fn new(
        link: &'a mut Link<'s>,
        stop: &'s AtomicBool,
        db: u64,
        key: &'a [u8],
        replace: bool,
    ) -> Self {
        Staging {
            link,
            stop,
            db,
            key,
            replace,
            commands: Default::default(),
            expires_at: Value::Integer(-2),
            ttl_millis: TTL_MILLIS,
        }
    }

    /// Loads the value; false if the key exists and stays. At the end, `expiry` gives the command and time for its TTL.
    pub(super) fn load(
        mut self,
        value: &[u8],
        overflow: &Overflow,
        expiry: impl Fn() -> Option<(&'static str, u64)>,
    ) -> Result<Result<bool, Setback>> {
        let random = getrandom::u64().map_err(|error| anyhow!("no random numbers: {error}"))?;
        let [name, private] = [0, random / 2].map(|first| temporary_name(self.key, first));
        let mut build = || {
            self.push(&[b"UNLINK", &name]);
            self.execute(&name)?;
            let split = split(&name, value, overflow, &mut |words| {
                let bytes: usize = words.iter().map(|word| word.len()).sum();
                if self.commands.0.len() + bytes > TRANSACTION_BYTES {
                    self.advance(&name, &name)?;
                }
                self.push(words);
                Ok(())
            })?;
            ensure!(
                split.is_ok(),
                Setback::Refused("ERR Bad data format".into())
            );
            // A check comes after its transaction, so the last one needs a key that no delayed write can reach.
            self.push(&[b"RENAME", &name, &private]);
            self.advance(&name, &private)?;
            match expiry() {
                Some((command, time)) => {
                    self.push(&[command.as_bytes(), &private, time.to_string().as_bytes()]);
                }
                None => self.push(&[b"PERSIST", &private]),
            }
            let rename = if self.replace { "RENAME" } else { "RENAMENX" };
            self.push(&[rename.as_bytes(), &private, self.key]);
            // Only a key that was not renamed is left, and it may have no TTL.
            self.push(&[b"UNLINK", &private]);
            Ok(self.execute_checked(&private)? == Value::Integer(0))
        };
        let built: Result<bool> = build();
        let mut unlink = Vec::new();
        request(&mut unlink, &[b"UNLINK", &name, &private]);
        // If this fails, they expire.
        self.link.ask_once(self.db, &unlink, 1);
        built.map(Ok).or_else(|error| error.downcast().map(Err))
    }

    fn push(&mut self, words: &[&[u8]]) {
        request(&mut self.commands.0, words);
        self.commands.1 += 1;
    }

    /// Runs the commands, which find the temporary key as `from` and leave it as `to`.
    fn advance(&mut self, from: &[u8], to: &[u8]) -> Result<()> {
        ensure!(!self.stop.load(Ordering::Relaxed), "the import stopped");
        self.ttl_millis += 1;
        self.push(&[b"PEXPIRE", to, self.ttl_millis.to_string().as_bytes()]);
        self.push(&[b"PEXPIRETIME", to]);
        self.expires_at = self.execute_checked(from)?;
        Ok(())
    }

    /// Returns the last reply.
    fn execute_checked(&mut self, name: &[u8]) -> Result<Value> {
        let mut replies = self.execute(name)?;
        ensure!(
            replies.first() == Some(&self.expires_at),
            Setback::Disturbed
        );
        match first_error(&replies) {
            Some(text) if may_pass(text) => bail!(Setback::Disturbed),
            Some(text) => bail!(Setback::Refused(text.into())),
            None => Ok(replies.pop().expect("there is a first")),
        }
    }

    /// Runs `PEXPIRETIME name` and the commands as a transaction, at least once.
    fn execute(&mut self, name: &[u8]) -> Result<Vec<Value>> {
        let ((commands, count), mut bytes) = (std::mem::take(&mut self.commands), Vec::new());
        request(&mut bytes, &[b"MULTI"]);
        request(&mut bytes, &[b"PEXPIRETIME", name]);
        bytes.extend(commands);
        request(&mut bytes, &[b"EXEC"]);
        let (mut patience, mut oom_replies) = (Patience::new(self.stop), 0);
        loop {
            let mut replies = self.link.ask(self.db, &bytes, count + 3)?.replies;
            if let Some(Value::Array(results)) = replies.last_mut() {
                return Ok(std::mem::take(results));
            }
            let text = first_error(&replies).unwrap_or("an unexpected reply");
            let text = text.trim_start_matches(ABORTED);
            let refusal = anyhow!(Setback::Refused(text.into()));
            if text.starts_with("OOM") {
                oom_replies += 1;
                if self.replace && oom_replies == OOM_REPLIES_MAX {
                    return Err(refusal);
                }
                patience.wait(refusal)?;
            } else if may_pass(text) || text.starts_with("UNCERTAIN") {
                patience.wait(anyhow!("a transaction was {refusal}"))?;
            } else {
                return Err(refusal);
            }
        }
    }
}

fn first_error(replies: &[Value]) -> Option<&str> {
    replies.iter().find_map(|reply| match reply {
        Value::Error(text) => Some(text.as_str()),
        _ => None,
    })
}
