//! Properties that every consistent read shows: bank totals, conserved tokens, and jobs that precede their announcement.

use std::collections::{BTreeMap, BTreeSet};

use super::{Anomaly, Kind, Op, Outcome, Transaction, require};

struct Token<'h> {
    minted_by: &'h Transaction,
    /// The earliest time at which a client knew that it exists.
    known_us: u64,
}

pub(super) fn check(history: &[Transaction]) -> Result<(), Anomaly> {
    let mut pools: BTreeMap<&str, BTreeMap<u64, Token<'_>>> = BTreeMap::new();
    let mut censuses = Vec::new();
    for transaction in history {
        let shown = || transaction.to_string();
        let returned_us = transaction.returned_us().unwrap_or(u64::MAX);
        for op in &transaction.ops {
            match op {
                Op::Audit { balances, floor } => {
                    let total: i128 = balances.iter().copied().map(i128::from).sum();
                    let is_covered = balances.iter().all(|balance| Some(*balance) >= *floor);
                    require(total == 0 && is_covered, Kind::Balance, shown)?;
                }
                Op::Job { exists, .. } => require(*exists, Kind::PipelineHole, shown)?,
                Op::Mint { pool, token } => {
                    let minted = Token {
                        minted_by: transaction,
                        known_us: returned_us,
                    };
                    let earlier = pools.entry(pool).or_default().insert(*token, minted);
                    require(earlier.is_none(), Kind::ReusedValue, shown)?;
                }
                Op::Census { pool, tokens } => {
                    censuses.push((returned_us, transaction, pool, tokens));
                }
                Op::Append { .. } | Op::Read { .. } => {}
            }
        }
    }
    censuses.sort_by_key(|(returned_us, ..)| *returned_us);
    for (returned_us, reader, pool, tokens) in censuses {
        let pool = pools.entry(pool).or_default();
        let mut seen = BTreeSet::new();
        for number in tokens {
            let shown = || format!("token {number} in {reader}");
            require(seen.insert(number), Kind::Duplicate, shown)?;
            let token = pool.get_mut(number).ok_or_else(|| Anomaly {
                kind: Kind::Garbage,
                text: shown(),
            })?;
            let minted_by = token.minted_by;
            let is_aborted = minted_by.outcome == Outcome::Aborted;
            require(!is_aborted, Kind::AbortedRead, shown)?;
            require(minted_by.called_us <= returned_us, Kind::Garbage, shown)?;
            token.known_us = token.known_us.min(returned_us);
        }
        for (number, token) in pool {
            let may_lack = token.known_us >= reader.called_us;
            require(may_lack || seen.contains(number), Kind::LostToken, || {
                format!("token {number} is not in {reader}")
            })?;
        }
    }
    Ok(())
}
