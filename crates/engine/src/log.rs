//! Log entries: a [`BatchHeader`], then commands as [`command_spec::codec`] encodes them.

use base::{Feature, Format, Rng, Timestamp, varint};
use keyspace::{Budget, ShardState, TierBudget};

pub use crate::cross::logged::{decode, decode_logged};
pub use command_spec::codec::{LogError, encode};

const CORRECTS_TIME: u64 = 1;
const HAS_TIER: u64 = 2;
const IS_DISK_LIMIT: u64 = 4;
const FLAG_BITS: u32 = 3;

/// The header that applies to all commands of an entry. It is encoded as:
/// 1. the format in one byte, then `stamp` and `seed` as little-endian 64-bit numbers;
/// 2. from format 2 on, the four sizes of the budget as varints, each plus one, so that 0 means unlimited;
/// 3. from format 3 on, `slice_steps` as a plain varint;
/// 4. from format 4 on, a varint with three bits of flags, and from format 5 on `in_flight` above them;
/// 5. with the flag `HAS_TIER`, three sizes of a [`TierBudget`], encoded like those of the budget, and from format 5 on its three sizes for
///    rewrites, which limit how many bytes of values that can spill to disk the writes may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// The format whose semantics apply to the commands.
    pub format: Format,
    /// The leader's wall clock. It does not move the shard's time backwards.
    pub stamp: Timestamp,
    /// Whether the stamp [sets back](ShardState::correct_time) the shard's time, which a wrong clock has pushed far ahead.
    pub corrects_time: bool,
    /// The random seed for the commands; see [`WriteContext`](command_spec::WriteContext).
    pub seed: u64,
    /// The memory limits for the commands; unlimited in format 1.
    pub budget: Budget,
    /// The [step limit](command_spec::Scripting::slice_steps) of each script in the entry, called its *slice*; 0 before format 3.
    pub slice_steps: u64,
    /// How many earlier entries the leader had not applied when it proposed this one; 0 before format 5.
    pub in_flight: u16,
}

impl BatchHeader {
    /// The size of format, stamp and seed.
    const FIXED_BYTES: usize = 17;
    /// The greatest encoded size.
    pub const MAX_BYTES: usize = BatchHeader::FIXED_BYTES + 11 * 10 + 3;

    /// A header of the latest format, without memory limits or a slice.
    pub const fn new(stamp: Timestamp, seed: u64) -> BatchHeader {
        BatchHeader {
            format: Format::LATEST,
            stamp,
            seed,
            budget: Budget::UNLIMITED,
            slice_steps: 0,
            in_flight: 0,
            corrects_time: false,
        }
    }

    /// Prepares `state` for the entry: sets the time and the format.
    #[inline]
    pub fn begin(&self, state: &mut ShardState) {
        state.set_stamp(self.stamp);
        state.set_format(self.format);
        let tier = (self.budget.tier.as_ref()).filter(|_| self.format.has(Feature::RewriteLimits));
        state.rewrites.begin(tier.map(|it| it.hot_bytes));
        if self.corrects_time {
            state.correct_time(self.stamp);
        }
    }

    /// The [history hash](ShardState::history) after this entry. The seed is random, so it identifies the entry without hashing its
    /// commands.
    #[inline]
    pub fn extend_history(&self, history: u64) -> u64 {
        match self.format.has(Feature::HistoryHashes) {
            true => Rng::of(history ^ self.seed, self.stamp.millis()).id(),
            false => history,
        }
    }

    /// The seed of the command at `position`, so that each command of an entry gets different random numbers.
    #[inline]
    pub const fn seed_at(&self, position: u64) -> u64 {
        self.seed
            .wrapping_add(position.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// Appends the header.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.format.number());
        out.extend_from_slice(&self.stamp.millis().to_le_bytes());
        out.extend_from_slice(&self.seed.to_le_bytes());
        if self.format.has(Feature::MemoryBudgets) {
            let budget = &self.budget;
            for bytes in [
                budget.refuse_bytes,
                budget.evict_bytes,
                budget.hard_bytes,
                budget.string_bytes,
            ] {
                varint::put(out, bytes.wrapping_add(1) as u64);
            }
        }
        if self.format.has(Feature::LongScripts) {
            varint::put(out, self.slice_steps);
        }
        if self.format.has(Feature::TimeCorrections) {
            let in_flight = self.in_flight * u16::from(self.format.has(Feature::SharedReplyLimit));
            let flags =
                (u64::from(in_flight) << FLAG_BITS) + u64::from(self.corrects_time) * CORRECTS_TIME;
            let Some(tier) = &self.budget.tier else {
                return varint::put(out, flags);
            };
            let tier_flags = HAS_TIER + u64::from(tier.is_disk_limit) * IS_DISK_LIMIT;
            varint::put(out, flags + tier_flags);
            for bytes in [tier.refuse_bytes, tier.evict_bytes, tier.spillable_bytes] {
                varint::put(out, bytes.wrapping_add(1) as u64);
            }
            if self.format.has(Feature::RewriteLimits) {
                for bytes in [tier.rewrite_ceiling, tier.rewrite_bytes, tier.hot_bytes] {
                    varint::put(out, bytes.wrapping_add(1) as u64);
                }
            }
        }
    }

    /// The stamp of the header at the front of `bytes`, without decoding the rest.
    pub fn stamp_of(bytes: &[u8]) -> Option<Timestamp> {
        let [version, stamp @ ..] = *bytes.first_chunk::<9>()?;
        Format::from_number(version.into())?;
        Some(Timestamp::from_millis(u64::from_le_bytes(stamp)))
    }

    /// Takes a header from the front of `bytes`.
    ///
    /// # Errors
    /// When there is none or its format is not supported.
    pub fn decode(bytes: &mut &[u8]) -> Result<BatchHeader, LogError> {
        let (&version, _) = bytes.split_first().ok_or(LogError::Truncated)?;
        let format = Format::from_number(version.into()).ok_or(LogError::Version(version))?;
        let (head, rest) = bytes
            .split_first_chunk::<{ BatchHeader::FIXED_BYTES }>()
            .ok_or(LogError::Truncated)?;
        let number = |at: usize| {
            u64::from_le_bytes(
                head[at..at + 8]
                    .try_into()
                    .expect("the range is of 8 bytes"),
            )
        };
        *bytes = rest;
        let limit = |bytes: &mut &[u8]| varint::take(bytes).map(|it| (it as usize).wrapping_sub(1));
        let mut budget = match format.has(Feature::MemoryBudgets) {
            true => Budget {
                refuse_bytes: limit(bytes)?,
                evict_bytes: limit(bytes)?,
                hard_bytes: limit(bytes)?,
                string_bytes: limit(bytes)?,
                tier: None,
            },
            false => Budget::UNLIMITED,
        };
        let mut since = |feature| match format.has(feature) {
            true => varint::take(bytes),
            false => Ok(0),
        };
        let slice_steps = since(Feature::LongScripts)?;
        let flags = since(Feature::TimeCorrections)?;
        let in_flight = (u16::try_from(flags >> FLAG_BITS).ok())
            .filter(|count| *count == 0 || format.has(Feature::SharedReplyLimit))
            .ok_or(LogError::Malformed)?;
        let flags = flags % (1 << FLAG_BITS);
        if flags > CORRECTS_TIME {
            if flags & !(CORRECTS_TIME | IS_DISK_LIMIT) != HAS_TIER {
                return Err(LogError::Malformed);
            }
            let rewrites = |bytes: &mut &[u8]| match format.has(Feature::RewriteLimits) {
                true => limit(bytes),
                false => Ok(usize::MAX),
            };
            budget.tier = Some(TierBudget {
                refuse_bytes: limit(bytes)?,
                evict_bytes: limit(bytes)?,
                spillable_bytes: limit(bytes)?,
                is_disk_limit: flags & IS_DISK_LIMIT != 0,
                rewrite_ceiling: rewrites(bytes)?,
                rewrite_bytes: rewrites(bytes)?,
                hot_bytes: rewrites(bytes)?,
            });
        }
        Ok(BatchHeader {
            format,
            stamp: Timestamp::from_millis(number(1)),
            seed: number(9),
            budget,
            slice_steps,
            in_flight,
            corrects_time: flags & CORRECTS_TIME != 0,
        })
    }
}

#[cfg(test)]
mod tests {

    use proptest::prelude::*;

    use super::*;
    use crate::cross::{self, logged::INTERNAL};
    use crate::table::COMMANDS;
    use crate::table::by_id;
    use base::Db;

    #[test]
    fn no_data_command_hides_an_internal_one() {
        for command in INTERNAL.iter().copied().chain([&cross::STRETCH]) {
            assert!(by_id(command.id).is_none(), "{}", command.spec.name);
        }
    }

    fn encoded(name: &str, args: &[&[u8]]) -> Vec<u8> {
        let mut out = Vec::new();
        let command = crate::table::by_name(name.as_bytes()).unwrap();
        encode(&mut out, command.id, Db::default(), args);
        out
    }

    fn decoded(mut bytes: &[u8]) -> Result<(), LogError> {
        decode(&mut bytes, &mut Vec::new()).map(|_| ())
    }

    #[test]
    fn a_set_takes_five_bytes_beside_key_and_value() {
        assert_eq!(
            encoded("set", &[b"k", b"value"]),
            b"\x02\0\x02\x01k\x05value"
        );
    }

    #[test]
    fn a_header_reads_back_and_another_version_is_refused() {
        let mut header = BatchHeader::new(Timestamp::from_millis(0x0102_0304), u64::MAX);
        (header.budget.refuse_bytes, header.budget.hard_bytes) = (0, 127);
        (header.slice_steps, header.corrects_time) = (9, true);
        let mut old = Vec::new();
        BatchHeader {
            format: Format::V1,
            ..header
        }
        .encode(&mut old);
        assert_eq!(old, [&[1, 4, 3, 2, 1, 0, 0, 0, 0][..], &[0xff; 8]].concat());
        assert_eq!(
            BatchHeader::decode(&mut &old[..]).unwrap().budget,
            Budget::UNLIMITED
        );
        let mut bytes = Vec::new();
        header.encode(&mut bytes);
        assert_eq!(bytes[17..], [1, 0, 0x80, 1, 0, 9, 1]);
        bytes.push(7);
        let mut rest = bytes.as_slice();
        assert_eq!(BatchHeader::decode(&mut rest), Ok(header));
        assert_eq!(rest, [7]);
        for len in 0..bytes.len() - 1 {
            assert_eq!(
                BatchHeader::decode(&mut &bytes[..len]),
                Err(LogError::Truncated)
            );
        }
        bytes[0] = 99;
        assert_eq!(
            BatchHeader::decode(&mut bytes.as_slice()),
            Err(LogError::Version(99))
        );
    }

    #[test]
    fn a_tier_budget_follows_the_flags() {
        let mut header = BatchHeader::new(Timestamp::ZERO, 0);
        header.budget.tier = Some(TierBudget {
            refuse_bytes: 4,
            evict_bytes: usize::MAX,
            spillable_bytes: 8,
            is_disk_limit: true,
            rewrite_ceiling: 2,
            rewrite_bytes: 6,
            hot_bytes: 1,
        });
        let mut bytes = Vec::new();
        header.encode(&mut bytes);
        assert_eq!(bytes[22..], [6, 5, 0, 9, 3, 7, 2]);
        assert_eq!(BatchHeader::decode(&mut &bytes[..]), Ok(header));
        let mut old = Vec::new();
        (BatchHeader {
            format: Format::V4,
            ..header
        })
        .encode(&mut old);
        assert_eq!(old[22..], [6, 5, 0, 9]);
        let tier = BatchHeader::decode(&mut &old[..]).unwrap().budget.tier;
        assert_eq!(tier.map(|it| it.rewrite_ceiling), Some(usize::MAX));
        for (bytes, flags) in [(&bytes, 4), (&bytes, 5), (&old, 8), (&old, 10)] {
            let bytes = [&bytes[..22], &[flags], &bytes[23..]].concat();
            assert_eq!(
                BatchHeader::decode(&mut &bytes[..]),
                Err(LogError::Malformed)
            );
        }
    }

    #[test]
    fn the_entries_in_flight_are_counted_from_format_5_on() {
        for (format, in_flight, read) in [
            (Format::V5, 1, 1),
            (Format::V5, u16::MAX, u16::MAX),
            (Format::V4, 9, 0),
        ] {
            let (mut header, mut bytes) = (BatchHeader::new(Timestamp::ZERO, 0), Vec::new());
            (header.format, header.in_flight, header.corrects_time) = (format, in_flight, true);
            header.encode(&mut bytes);
            header.in_flight = read;
            assert_eq!(BatchHeader::decode(&mut &bytes[..]), Ok(header));
        }
    }

    #[test]
    fn what_encoding_does_not_write_is_refused() {
        let set = encoded("set", &[b"k", b"v"]);
        for len in 0..set.len() {
            assert_eq!(
                decoded(&set[..len]),
                Err(LogError::Truncated),
                "{len} bytes"
            );
        }
        assert_eq!(decoded(b"\xff\x03\0\0"), Err(LogError::UnknownCommand(511)));
        assert_eq!(decoded(b"\x82\0\0\x01\x01k"), Err(LogError::Malformed));
        assert_eq!(decoded(&[0xff; 11]), Err(LogError::Malformed));
        let highest = decode(&mut &b"\x02\xff\x02\x01k\x01v"[..], &mut Vec::new());
        assert_eq!(highest.map(|(_, db)| db), Ok(Db::new(255)));
        let arity = LogError::Arity {
            command: "set",
            arguments: 2,
        };
        assert_eq!(decoded(b"\x02\0\x01\x01k"), Err(arity));
        // An argument count and a length that no memory could hold.
        assert_eq!(
            decoded(b"\x02\0\xff\xff\xff\xff\x7f"),
            Err(LogError::Truncated)
        );
        let length = b"\x02\0\x02\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01k";
        assert_eq!(decoded(length), Err(LogError::Truncated));
        // An unknown subcommand.
        let object = encoded("object", &[b"nonsense", b"k"]);
        assert_eq!(
            decoded(&object),
            Err(LogError::Arity {
                command: "object",
                arguments: 3
            })
        );
    }

    fn some_args() -> impl Strategy<Value = Vec<Vec<u8>>> {
        let arg = prop_oneof![
            proptest::collection::vec(any::<u8>(), 0..20),
            proptest::collection::vec(any::<u8>(), 120..300),
        ];
        proptest::collection::vec(arg, 0..200)
    }

    proptest! {
        #[test]
        fn commands_read_back_as_they_were_written(
            calls in proptest::collection::vec((0..COMMANDS.len(), 0..16_u8, some_args()), 1..4),
        ) {
            let mut bytes = Vec::new();
            let mut written = Vec::new();
            for (index, db, args) in &calls {
                let command = &COMMANDS[*index];
                let db = Db::new(*db);
                let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
                let call = [&[command.spec.name.as_bytes()], args.as_slice()].concat();
                if command.spec.check(&call).is_ok() {
                    encode(&mut bytes, command.id, db, &args);
                    written.push((command.id, db, call));
                }
            }
            let mut rest = bytes.as_slice();
            let mut args = Vec::new();
            for (id, db, call) in written {
                let (command, read_db) = decode(&mut rest, &mut args).unwrap();
                prop_assert_eq!((command.id, read_db), (id, db));
                prop_assert_eq!(&args, &call);
            }
            prop_assert!(rest.is_empty());
        }

        #[test]
        fn random_bytes_are_refused_or_stand_for_one_command(
            bytes in proptest::collection::vec(prop_oneof![any::<u8>(), 0..60_u8], 0..60),
        ) {
            let mut rest = bytes.as_slice();
            let mut args = Vec::new();
            if let Ok((command, db)) = decode(&mut rest, &mut args) {
                let mut again = Vec::new();
                encode(&mut again, command.id, db, &args[1..]);
                prop_assert_eq!(again.as_slice(), &bytes[..bytes.len() - rest.len()]);
            }
        }
    }
}
