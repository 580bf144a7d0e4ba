//! The part of a transaction that runs on one shard.
//!
//! *Speculation* runs a command that spans shards on copies of its keys, to find its single-shard commands and the keys that it reads.

use std::collections::BTreeMap;

use base::{Db, Timestamp, varint};
use command_spec::estimate::cost;
use command_spec::spec::spans_keyspace;
use command_spec::{Command, Flags, Meter, WriteContext, codec};
use keyspace::{Claim, Mode, ShardState, Version};

use super::atomic_import::APPLY;
use super::decode;
use super::handover::DROP;
use crate::internal::libraries::ADVANCE;
use crate::locks;
use crate::transaction::{self, EXEC};

/// The memory overhead of recording a read key, excluding its name.
pub(super) const READ_BYTES: usize = 64;

/// The commands of a transaction on one shard, and the state that they rely on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// The commands, in their log encoding.
    pub(super) ops: Vec<u8>,
    len: usize,
    has_writes: bool,
    /// Whether the work may add data, so that a full shard refuses it.
    pub(super) may_add_data: bool,
    /// The first version that speculation saw of each key.
    pub(super) reads: BTreeMap<(Db, Vec<u8>), Version>,
    /// Speculation read the whole keyspace, which only a lock can keep unchanged.
    pub(super) reads_all: bool,
    /// The keys of WATCH.
    pub(super) watched: BTreeMap<(Db, Vec<u8>), Version>,
    /// The point to which [`Work::roll_back`] returns. It is not encoded.
    savepoint: Savepoint,
}

/// The commands of a [`Work`] at some moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Savepoint {
    size_bytes: usize,
    len: usize,
    has_writes: bool,
    may_add_data: bool,
}

impl Work {
    /// Adds a command and returns its position.
    pub fn push(&mut self, command: &Command, db: Db, args: &[&[u8]]) -> usize {
        codec::encode(&mut self.ops, command.id, db, &args[1..]);
        self.has_writes |= command.handler.is_write();
        self.may_add_data |= command.spec.flags.contains(Flags::DENYOOM);
        self.len += 1;
        self.len - 1
    }

    /// Adds a command without setting `may_add_data`, so that a full shard does not refuse the work because of it.
    pub(super) fn push_exempt(&mut self, command: &Command, db: Db, args: &[&[u8]]) {
        let may_add_data = self.may_add_data;
        self.push(command, db, args);
        self.may_add_data = may_add_data;
    }

    /// Sets the point to which [`Work::roll_back`] returns. At first, that is the start.
    pub fn set_savepoint(&mut self) {
        self.savepoint = Savepoint {
            size_bytes: self.ops.len(),
            len: self.len,
            has_writes: self.has_writes,
            may_add_data: self.may_add_data,
        };
    }

    /// Drops the commands since the savepoint. The reads stay, because the outcome depended on them.
    pub fn roll_back(&mut self) {
        self.ops.truncate(self.savepoint.size_bytes);
        (self.len, self.has_writes) = (self.savepoint.len, self.savepoint.has_writes);
        self.may_add_data = self.savepoint.may_add_data;
    }

    /// Makes the transaction depend on a watched key.
    pub fn watch(&mut self, db: Db, key: &[u8], version: Version) {
        self.watched.entry((db, key.to_vec())).or_insert(version);
    }

    /// Adds what a step of speculation did on this shard. Returns the memory of the keys that had not been read before.
    pub fn extend(&mut self, other: Work) -> usize {
        match self.ops.is_empty() {
            true => self.ops = other.ops,
            false => self.ops.extend(other.ops),
        }
        self.len += other.len;
        self.has_writes |= other.has_writes;
        self.may_add_data |= other.may_add_data;
        self.reads_all |= other.reads_all;
        let mut read_bytes = 0;
        for (key, version) in other.reads {
            self.reads.entry(key).or_insert_with_key(|(_, key)| {
                read_bytes += key.len() + READ_BYTES;
                version
            });
        }
        read_bytes
    }

    /// The size of the commands.
    pub fn size_bytes(&self) -> usize {
        self.ops.len()
    }

    /// Whether a command may write.
    pub fn has_writes(&self) -> bool {
        self.has_writes
    }

    /// Whether a command publishes a Pub/Sub message.
    pub fn publishes(&self) -> bool {
        let mut found = false;
        for_each(&self.ops, |command, _, _| {
            found |= [
                crate::scripts::speculation::PUBLISH.id,
                crate::messages::QUEUED.id,
            ]
            .contains(&command.id);
        });
        found
    }

    /// The locks that the work needs.
    pub fn claim(&self) -> Claim {
        self.claim_with(Mode::Shared)
    }

    /// The locks that the work needs, with the mode `of_reads` for keys that it only reads.
    pub fn claim_with(&self, of_reads: Mode) -> Claim {
        let mut claim = Claim::default();
        for_each(&self.ops, |command, _, args| {
            let mode = locks::mode(command);
            // Function libraries have no lock of their own, so `ADVANCE`, which raises their version number, locks the whole shard, as do
            // an import and a command on all keys.
            if spans_keyspace(&command.spec) || [ADVANCE.id, APPLY.id].contains(&command.id) {
                claim.add(None, mode);
            }
            command
                .spec
                .key_positions(args)
                .for_each(|key| claim.add(Some(args[key]), mode.max(of_reads)));
        });
        if self.reads_all {
            claim.add(None, Mode::Shared);
        }
        for (_, key) in self.reads.keys().chain(self.watched.keys()) {
            claim.add(Some(key), of_reads);
        }
        claim
    }

    /// Appends a byte with `reads_all` in bit 0 and `may_add_data` in bit 1, then the commands, the reads and the watched keys, each with a length prefix. Keys are
    /// encoded as for [`EXEC`].
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.reads_all) | u8::from(self.may_add_data) << 1);
        varint::put_bytes(out, &self.ops);
        for keys in [&self.reads, &self.watched] {
            let mut bytes = Vec::new();
            for ((db, key), version) in keys {
                transaction::put_watched(&mut bytes, *db, *version, key);
            }
            varint::put_bytes(out, &bytes);
        }
    }

    /// The commands of an encoded [`Work`], without decoding the rest.
    pub(super) fn ops_of(bytes: &[u8]) -> Option<&[u8]> {
        varint::take_bytes(&mut bytes.get(1..)?).ok()
    }

    /// Decodes a [`Work`] from the front of `bytes`.
    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Work> {
        let flags = *bytes.split_off_first()?;
        let mut work = Work {
            reads_all: flags & 1 != 0,
            may_add_data: flags & 2 != 0,
            ..Work::default()
        };
        let (mut ops, mut args) = (varint::take_bytes(bytes).ok()?, Vec::new());
        work.ops = ops.to_vec();
        while !ops.is_empty() {
            let (command, _) = decode(&mut ops, &mut args)
                .filter(|(command, _)| ![EXEC.id, DROP.id].contains(&command.id))?;
            work.has_writes |= command.handler.is_write();
            work.len += 1;
        }
        for keys in [&mut work.reads, &mut work.watched] {
            let listed = transaction::watched(varint::take_bytes(bytes).ok()?);
            keys.extend(listed.map(|(db, version, key)| ((db, key.to_vec()), version)));
        }
        Some(work)
    }
}

/// Visits encoded commands, each with its database and arguments.
pub(super) fn for_each(mut ops: &[u8], mut visit: impl FnMut(&'static Command, Db, &[&[u8]])) {
    let mut args = Vec::new();
    while let Some((command, db)) = decode(&mut ops, &mut args) {
        visit(command, db, &args);
    }
}

/// The estimated [`cost`] of encoded commands.
pub(super) fn cost_of(ops: &[u8], state: &ShardState) -> usize {
    let mut total = 0_usize;
    for_each(ops, |command, db, args| {
        total = total.saturating_add(cost::of(command, args, state, db));
    });
    total
}

/// The context of the command at `position`, which is the same in speculation and at the commit.
pub(super) fn context(
    db: Db,
    stamp: Timestamp,
    seed: u64,
    position: usize,
    meter: &Meter,
) -> WriteContext<'_> {
    let seed = seed.wrapping_add((position as u64).wrapping_mul(0xd134_2543_de82_ef95));
    WriteContext::new(db, stamp, seed, meter)
}

/// Whether a write follows the command at that position.
pub(super) fn writes_after(ops: &[u8], position: usize) -> bool {
    let (mut at, mut found) = (0, false);
    for_each(ops, |command, _, _| {
        found |= at > position && command.handler.is_write();
        at += 1;
    });
    found
}
