//! Expiry times by two clocks, the importer's and the target's.
//!
//! Either may be wrong, so a key counts as expired only if both say so. One that only the target takes for expired is lost.

use anyhow::Result;
use resp::Value;
use resp::client::request;

use super::verify::{TOLERANCE_MILLIS, now_millis};
use crate::link::Link;

/// The reasons under which such losses are listed.
pub(super) const EARLY_KEYS: &str =
    "keys that expired early because the target's clock is ahead of this machine's";
pub(super) const EARLY_FIELDS: &str =
    "hash fields that expired early because the target's clock is ahead of this machine's";

/// All times are Unix milliseconds.
#[derive(Clone, Copy)]
pub(super) struct Clocks {
    target_ahead_millis: i64,
}

impl Clocks {
    /// The clocks count as equal if the user may not run `TIME`.
    pub(super) fn compare(target: &mut Link<'_>) -> Result<Clocks> {
        let mut bytes = Vec::new();
        request(&mut bytes, &[b"TIME"]);
        let mut target_ahead_millis = 0;
        if let [Value::Array(parts)] = &target.ask(0, &bytes, 1)?.replies[..]
            && let [Value::Bulk(seconds), Value::Bulk(micros)] = &parts[..]
            && let Some((seconds, micros)) = number(seconds).zip(number(micros))
        {
            let time = seconds.saturating_mul(1000).saturating_add(micros / 1000);
            target_ahead_millis = time.wrapping_sub(now_millis()).cast_signed();
        }
        Ok(Clocks {
            target_ahead_millis,
        })
    }

    /// The earlier of the two times.
    pub(super) fn now(self) -> u64 {
        now_millis().saturating_add_signed(self.target_ahead_millis.min(0))
    }

    /// The later of the two times.
    pub(super) fn later_now(self) -> u64 {
        now_millis().saturating_add_signed(self.target_ahead_millis.max(0))
    }

    /// Whether that time has passed on the target, and clearly not here.
    pub(super) fn is_early(self, expires_at: u64) -> bool {
        let now = now_millis();
        now + TOLERANCE_MILLIS < expires_at
            && expires_at <= now.saturating_add_signed(self.target_ahead_millis)
    }

    pub(super) fn is_target_ahead(self) -> bool {
        self.target_ahead_millis > TOLERANCE_MILLIS.cast_signed()
    }

    /// An expiry time after this one is [early](Clocks::is_early) if it has passed on the target.
    pub(super) fn early_after(self) -> u64 {
        match self.is_target_ahead() {
            true => now_millis() + TOLERANCE_MILLIS,
            false => i64::MAX.cast_unsigned(),
        }
    }

    /// Whether the value is a hash with a field that expires [early](Clocks::is_early).
    pub(super) fn has_early_fields(self, value: &[u8]) -> bool {
        let mut is_early = false;
        if self.is_target_ahead() {
            field_expiries(value, |at| {
                is_early |= at.is_some_and(|at| self.is_early(at));
            });
        }
        is_early
    }

    /// Whether a replayed command, whose `name` is in lower case, sets an [early](Clocks::is_early) expiry time.
    pub(super) fn sets_early_expiry(self, name: &[u8], words: &[Vec<u8>]) -> bool {
        if !self.is_target_ahead() {
            return false;
        }
        let time = match name {
            b"pexpireat" | b"hpexpireat" | b"restore" => words.get(2),
            b"set" | b"msetex" | b"hsetex" => {
                let option = words
                    .windows(2)
                    .rfind(|it| it[0].eq_ignore_ascii_case(b"pxat"));
                option.map(|it| &it[1])
            }
            _ => None,
        };
        time.and_then(|it| number(it))
            .is_some_and(|at| self.is_early(at))
    }
}

/// When a key disappears: at its expiry time, or with the last field of its hash. `u64::MAX` for never.
pub(super) fn end_of(expires_at: Option<u64>, value: &[u8]) -> u64 {
    let mut last_field = None;
    field_expiries(value, |at| {
        last_field = last_field.max(at.or(Some(u64::MAX)));
    });
    expires_at
        .into_iter()
        .chain(last_field)
        .min()
        .unwrap_or(u64::MAX)
}

/// Visits nothing unless the value is a hash with field TTLs. A malformed one is left for the target to refuse.
fn field_expiries(value: &[u8], mut visit: impl FnMut(Option<u64>)) {
    if rdb::has_field_ttls(value)
        && let Ok(rdb::Value::Hash(hash)) = rdb::Value::read(value)
    {
        let visited = hash.for_each(&mut |_, _, expires_at| {
            visit(expires_at);
            Ok(())
        });
        visited.unwrap_or_else(|_| visit(None));
    }
}

fn number(digits: &[u8]) -> Option<u64> {
    str::from_utf8(digits).ok()?.parse().ok()
}
