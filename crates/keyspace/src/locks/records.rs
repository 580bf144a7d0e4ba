//! The snapshot encoding of locks and decisions.

use base::{ShardId, Timestamp, varint};

use super::marks::KeyMark;
use super::{
    Claim, Decision, Holder, Locks, RESERVED_BYTES_MAX, ShardLimit, TransactionId, Vote, number,
    shard,
};

/// The flags of an encoded [`Vote`]. `WAS_SET_BACK` means that `set_back_from` follows, and exists from format 4 on.
const IS_SEALED: u8 = 1;
const WAS_SET_BACK: u8 = 2;

impl Locks {
    /// Encodes the state as records for a snapshot or digest; empty if locks were never used. All numbers are varints.
    ///
    /// | first byte | then |
    /// | --- | --- |
    /// | 0 | the epoch |
    /// | 1 | a holder: id, `since`, timeout, renewals, reserved bytes, claim, staged commands |
    /// | 2 | all decisions without votes, each as: id, time, the number of shards, the shards |
    /// | 8 | the limit: number, shards |
    /// | 9 | a holder with a vote: the number of shards, the shards, flags, `set_back_from` if flagged, the length-prefixed units, the
    /// number of marks, the marks; then the fields of record 1 |
    /// | 10 | one decision by votes: the fields of a decision in record 2, then the bounds of the skipped ranges |
    /// | 11 | the number of swept decisions |
    pub(crate) fn records(&self) -> Vec<Vec<u8>> {
        let mut records = Vec::new();
        if self.epoch > 0 {
            let mut out = vec![0];
            varint::put(&mut out, self.epoch);
            records.push(out);
        }
        if self.swept > 0 {
            let mut out = vec![11];
            varint::put(&mut out, self.swept);
            records.push(out);
        }
        if let Some(limit) = self.limit {
            let mut out = vec![8];
            varint::put(&mut out, limit.number);
            varint::put(&mut out, limit.shards.into());
            records.push(out);
        }
        for holder in self.holders.values() {
            let mut out = vec![if holder.vote.is_some() { 9 } else { 1 }];
            holder.vote.iter().for_each(|vote| vote.encode(&mut out));
            holder.id.encode(&mut out);
            varint::put(&mut out, holder.since.millis());
            varint::put(&mut out, holder.timeout_ms);
            varint::put(&mut out, holder.renewals);
            varint::put(&mut out, holder.reserved_bytes as u64);
            holder.claim.encode(&mut out);
            out.extend_from_slice(&holder.staged);
            records.push(out);
        }
        let mut of_home = vec![2];
        for (id, decision) in &self.decisions {
            let mut own = vec![10];
            let out = if decision.skipped.is_some() {
                &mut own
            } else {
                &mut of_home
            };
            id.encode(out);
            varint::put(out, decision.time.millis());
            put_shards(out, &decision.shards);
            if let Some(skipped) = &decision.skipped {
                let bounds = skipped.iter().flat_map(|range| [range.start, range.end]);
                bounds.for_each(|bound| varint::put(&mut own, bound.into()));
                records.push(own);
            }
        }
        if of_home.len() > 1 {
            records.push(of_home);
        }
        records
    }

    /// Loads one record of [`Locks::records`]; `None` if it is malformed.
    pub(crate) fn load(&mut self, mut record: &[u8]) -> Option<()> {
        let bytes = &mut record;
        match bytes.split_off_first()? {
            0 => self.epoch = number(bytes)?,
            11 => self.swept = number(bytes)?,
            kind @ (1 | 9) => {
                _ = self.insert(Holder {
                    vote: if *kind == 9 {
                        Some(Vote::decode(bytes)?)
                    } else {
                        None
                    },
                    id: TransactionId::decode(bytes)?,
                    since: Timestamp::from_millis(number(bytes)?),
                    timeout_ms: number(bytes)?,
                    renewals: number(bytes)?,
                    reserved_bytes: number(bytes)
                        .filter(|bytes| *bytes <= RESERVED_BYTES_MAX)?
                        .try_into()
                        .ok()?,
                    claim: Claim::decode(bytes)?,
                    staged: std::mem::take(bytes).into(),
                });
            }
            kind @ (2 | 10) => {
                while !bytes.is_empty() {
                    let id = TransactionId::decode(bytes)?;
                    let (time, shards) = (Timestamp::from_millis(number(bytes)?), shards(bytes)?);
                    let mut skipped = (*kind == 10).then(Vec::new);
                    while let Some(skipped) = skipped.as_mut().filter(|_| !bytes.is_empty()) {
                        let mut bound = || u32::try_from(number(bytes)?).ok();
                        skipped.push(bound()?..bound()?);
                    }
                    self.decisions.insert(
                        id,
                        Decision {
                            time,
                            shards,
                            skipped,
                        },
                    );
                }
            }
            8 => {
                self.limit = Some(ShardLimit {
                    number: number(bytes)?,
                    shards: shard(bytes)?.0,
                });
            }
            _ => return None,
        }
        bytes.is_empty().then_some(())
    }
}

fn put_shards(out: &mut Vec<u8>, shards: &[ShardId]) {
    varint::put(out, shards.len() as u64);
    for shard in shards {
        varint::put(out, shard.0.into());
    }
}

fn shards(bytes: &mut &[u8]) -> Option<Vec<ShardId>> {
    (0..number(bytes)?).map(|_| shard(bytes)).collect()
}

impl Vote {
    fn encode(&self, out: &mut Vec<u8>) {
        put_shards(out, &self.shards);
        let was_set_back = self.set_back_from != Timestamp::ZERO;
        out.push((u8::from(self.is_sealed) * IS_SEALED) | (u8::from(was_set_back) * WAS_SET_BACK));
        if was_set_back {
            varint::put(out, self.set_back_from.millis());
        }
        varint::put_bytes(out, &self.units);
        varint::put(out, self.marks.len() as u64);
        self.marks.iter().for_each(|mark| varint::put(out, mark.0));
    }

    fn decode(bytes: &mut &[u8]) -> Option<Vote> {
        let (shards, flags) = (shards(bytes)?, *bytes.split_off_first()?);
        Some(Vote {
            shards,
            is_sealed: flags & IS_SEALED != 0,
            set_back_from: match flags & WAS_SET_BACK {
                0 => Timestamp::ZERO,
                _ => Timestamp::from_millis(number(bytes)?),
            },
            units: varint::take_bytes(bytes).ok()?.to_vec(),
            marks: (0..number(bytes)?)
                .map(|_| number(bytes).map(KeyMark))
                .collect::<Option<_>>()?,
        })
    }
}
