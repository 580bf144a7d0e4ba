//! Properties that every consistent read shows: bank totals, conserved tokens, and jobs that precede their announcement.

use std::collections::{BTreeMap, BTreeSet};

use super::{Anomaly, Kind, Op, Outcome, Transaction, require};

#[derive(Default)]
struct Pool<'h> {
    tokens: BTreeMap<u64, Token<'h>>,
    takes: Vec<(&'h Transaction, Option<u64>)>,
    censuses: Vec<(&'h Transaction, &'h [u64])>,
}

struct Token<'h> {
    minted_by: &'h Transaction,
    taken_by: Option<&'h Transaction>,
    /// The earliest time at which a client knew that it exists.
    known_us: u64,
}

pub(super) fn check(history: &[Transaction]) -> Result<(), Anomaly> {
    let mut pools: BTreeMap<&str, Pool<'_>> = BTreeMap::new();
    for transaction in history {
        let shown = || transaction.to_string();
        for op in &transaction.ops {
            match op {
                Op::Audit { balances, floor } => {
                    let total: i128 = balances.iter().copied().map(i128::from).sum();
                    let is_covered = balances.iter().all(|balance| Some(*balance) >= *floor);
                    require(total == 0 && is_covered, Kind::Balance, shown)?;
                }
                Op::Copies { count, .. } => require(*count <= 1, Kind::Duplicate, shown)?,
                Op::Job { exists, .. } => require(*exists, Kind::PipelineHole, shown)?,
                Op::Mint { pool, token } => {
                    let minted = Token {
                        minted_by: transaction,
                        taken_by: None,
                        known_us: end_us(transaction),
                    };
                    let earlier = pools.entry(pool).or_default().tokens.insert(*token, minted);
                    require(earlier.is_none(), Kind::ReusedValue, shown)?;
                }
                Op::Take { pool, token } => {
                    pools
                        .entry(pool)
                        .or_default()
                        .takes
                        .push((transaction, *token));
                }
                Op::Census { pool, tokens } => {
                    pools
                        .entry(pool)
                        .or_default()
                        .censuses
                        .push((transaction, tokens));
                }
                Op::Append { .. } | Op::Read { .. } => {}
            }
        }
    }
    pools.into_values().try_for_each(Pool::check)
}

fn end_us(transaction: &Transaction) -> u64 {
    transaction.returned_us().unwrap_or(u64::MAX)
}

impl<'h> Pool<'h> {
    fn check(mut self) -> Result<(), Anomaly> {
        // When the takes were sent that may have removed any token.
        let mut unknown_takes = Vec::new();
        for (taker, number) in std::mem::take(&mut self.takes) {
            if let Some(number) = number {
                let earlier = self.observe(number, taker)?.taken_by.replace(taker);
                require(earlier.is_none(), Kind::Duplicate, || taker.to_string())?;
            } else if taker.outcome != Outcome::Aborted {
                unknown_takes.push(taker.called_us);
            }
        }
        self.censuses.sort_by_key(|(reader, _)| end_us(reader));
        for (reader, numbers) in std::mem::take(&mut self.censuses) {
            let mut seen = BTreeSet::new();
            for number in numbers {
                let taken_by = self.observe(*number, reader)?.taken_by;
                let is_gone = taken_by.is_some_and(|taker| end_us(taker) < reader.called_us);
                require(seen.insert(number) && !is_gone, Kind::Duplicate, || {
                    format!("token {number} in {reader}")
                })?;
            }
            let missing = self.tokens.iter().filter(|(number, token)| {
                let is_there = token
                    .taken_by
                    .is_none_or(|taker| taker.called_us > end_us(reader));
                token.known_us < reader.called_us && is_there && !seen.contains(number)
            });
            let missing: Vec<u64> = missing.map(|(number, _)| *number).collect();
            let excuses = unknown_takes
                .iter()
                .filter(|called| **called <= end_us(reader));
            require(missing.len() <= excuses.count(), Kind::LostToken, || {
                format!("the tokens {missing:?} are not in {reader}")
            })?;
        }
        Ok(())
    }

    fn observe(&mut self, number: u64, reader: &Transaction) -> Result<&mut Token<'h>, Anomaly> {
        let shown = || format!("token {number} in {reader}");
        let token = self.tokens.get_mut(&number).ok_or_else(|| Anomaly {
            kind: Kind::Garbage,
            text: shown(),
        })?;
        let minted_by = token.minted_by;
        require(
            minted_by.outcome != Outcome::Aborted,
            Kind::AbortedRead,
            shown,
        )?;
        require(minted_by.called_us <= end_us(reader), Kind::Garbage, shown)?;
        token.known_us = token.known_us.min(end_us(reader));
        Ok(token)
    }
}
