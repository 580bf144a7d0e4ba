//! What a replication stream does not determine, and how `--follow` makes up for it at the cut-over. See ADR 62.
//!
//! The position records which [`Gap`]s the source's data can have, so most imports check nothing.

use std::sync::atomic::AtomicBool;

use anyhow::{Result, bail};
use rdb::TypeTag;
use resp::Value;

use super::follow::Follower;
use super::redis_cluster::Primary;
use super::verify::{self, ATTEMPTS, Page, Reader};
use super::{Side, description, source};
use crate::control::{Control, Target};
use crate::link::Link;
use crate::tally::Tally;

const UNCOMPARED: &str =
    "any changes that Redis does not replicate, in values that could not be compared";
const CHANGING: &str =
    "any changes that Redis does not replicate, in values that the source still writes to";
const OF_REPLICA: &str =
    "any vectors that VADD has replaced, which no replica receives (follow its master)";
const STREAM_DEFAULTS: &str =
    "the source's defaults for XADD IDMP, in new streams (set them with XCFGSET and CONFIG SET)";

/// A way in which the source can differ from a replay of its stream.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Gap {
    /// Redis does not replicate a `VADD` that replaces a vector.
    VectorSets,
    /// A new filter gets the source's `bf-*` settings.
    BloomFilters,
    /// A stream gets the source's `stream-idmp-*` settings.
    Idempotence,
}

impl Gap {
    pub(super) const ALL: [Gap; 3] = [Gap::VectorSets, Gap::BloomFilters, Gap::Idempotence];

    /// Its name in a position, which for a type is the reply of `TYPE`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Gap::VectorSets => "vectorset",
            Gap::BloomFilters => "MBbloom--",
            Gap::Idempotence => "idmp",
        }
    }

    /// For a value in RDB encoding.
    pub(super) fn of_value(value: &[u8]) -> Option<Gap> {
        let name = extension_types::by_tag(TypeTag::of(value)?)?.name;
        Some(Gap::VectorSets).filter(|it| it.name() == name)
    }

    /// For a replicated command, whose name is in lower case.
    pub(super) fn of_command(name: &[u8], words: &[Vec<u8>]) -> Option<Gap> {
        let is_idmp = |word: &Vec<u8>| {
            word.get(..4)
                .is_some_and(|it| it.eq_ignore_ascii_case(b"idmp"))
        };
        match name {
            b"vadd" => Some(Gap::VectorSets),
            b"bf.add" | b"bf.madd" | b"bf.insert" | b"bf.reserve" => Some(Gap::BloomFilters),
            b"restore" | b"restore-asking" => Gap::of_value(words.get(3)?),
            b"xadd" if words.iter().skip(2).any(is_idmp) => Some(Gap::Idempotence),
            _ => None,
        }
    }
}

/// Copies the values that differ although the stream was applied. Returns what may still differ.
///
/// # Errors
/// The target fails.
pub(super) fn repair(follower: &mut Follower<'_>, db: Option<u64>) -> Result<Tally> {
    let (mut tally, target) = (Tally::default(), follower.replay.batches.target);
    let stop = AtomicBool::new(false);
    for gap in Gap::ALL {
        if follower.replay.position.unused.contains(gap.name()) {
            continue;
        }
        for (index, primary) in follower.primaries().iter().enumerate() {
            if gap == Gap::Idempotence {
                compare_stream_defaults(&primary.target, target, &mut tally)?;
                continue;
            }
            let mut repairer = Repairer {
                follower,
                index,
                primary,
                source: Reader::new(Side::Source, &primary.target, &stop)?,
                target: Reader::new(Side::Target, target, &stop)?,
                page_keys: 1,
                failure: None,
                tally: &mut tally,
            };
            repairer.check_type(gap, Side::Target.of(Link::new(target, &stop))?, db)?;
        }
    }
    Ok(tally)
}

fn compare_stream_defaults(source: &Target, target: &Target, tally: &mut Tally) -> Result<()> {
    for name in ["stream-idmp-duration", "stream-idmp-maxsize"] {
        let value = |server| -> Result<_> {
            let reply =
                Control::connect(server)?.exchange(&[b"CONFIG", b"GET", name.as_bytes()])?;
            let is_denied = matches!(reply, Value::Error(_));
            Ok((
                is_denied,
                description::entry(&reply, name).and_then(description::word),
            ))
        };
        let (is_denied, theirs) = Side::Source.of(value(source))?;
        if is_denied || theirs.is_some() && theirs != Side::Target.of(value(target))?.1 {
            tally.refuse(STREAM_DEFAULTS, name.as_bytes());
        }
    }
    Ok(())
}

/// Repairs the values of one primary.
struct Repairer<'r, 's> {
    follower: &'r mut Follower<'s>,
    /// Of the primary's stream.
    index: usize,
    primary: &'r Primary,
    source: Reader<'r>,
    target: Reader<'r>,
    page_keys: usize,
    /// Why the source could not be read. Each further attempt could wait for a timeout, while the writers are stopped.
    failure: Option<String>,
    tally: &'r mut Tally,
}

impl Repairer<'_, '_> {
    fn check_type(&mut self, gap: Gap, mut link: Link<'_>, only: Option<u64>) -> Result<()> {
        let (target, server) = (self.follower.replay.batches.target, &self.primary.target);
        let role = Control::connect(server).and_then(|mut it| it.info("replication"));
        let is_replica = Side::Source.of(role)?.contains_key("master_link_status");
        for (db, _) in Side::Target.of(source::databases(target, only))? {
            let mut cursor = b"0".to_vec();
            loop {
                let mut keys = Side::Target.of(scan(&mut link, db, gap.name(), &mut cursor))?;
                keys.retain(|key| self.primary.owns(key));
                if is_replica && gap == Gap::VectorSets {
                    keys.drain(..)
                        .for_each(|key| self.tally.refuse(OF_REPLICA, &key));
                }
                let mut rest = &keys[..];
                while !rest.is_empty() {
                    let page;
                    (page, rest) = rest.split_at(self.page_keys.min(rest.len()));
                    self.check(db, page, ATTEMPTS)?;
                }
                self.follower.keep_alive()?;
                if cursor == b"0" {
                    break;
                }
            }
        }
        Ok(())
    }

    /// A value is copied only if the target is at exactly the offset at which it was read, so that later writes apply to it once.
    fn check(&mut self, db: u64, keys: &[Vec<u8>], attempts: usize) -> Result<()> {
        let page = match self.failure.take() {
            Some(reason) => Err(reason),
            None => (self.source.read(db, keys, attempts < ATTEMPTS))
                .map_err(|error| format!("{UNCOMPARED} ({})", error.root_cause())),
        };
        let Page { found, offsets } = match page {
            Ok(page) => page,
            Err(reason) => {
                keys.iter().for_each(|key| self.tally.refuse(&reason, key));
                self.failure = Some(reason);
                return Ok(());
            }
        };
        self.page_keys = Page::next_keys(&found);
        let is_exact = self.follower.reach(self.index, offsets[1])? && offsets[0] == offsets[1];
        let theirs = self.target.read(db, keys, false)?.found;
        for ((key, ours), theirs) in keys.iter().zip(&found).zip(&theirs) {
            // A key that the source lacks belongs to a client of the target.
            let Some(ours) = ours
                .as_ref()
                .filter(|it| verify::difference(Some(it), theirs.as_ref(), 0).is_some())
            else {
                continue;
            };
            match &ours.value {
                Some(value) if is_exact => {
                    let replay = &mut self.follower.replay;
                    replay.put(db as u8, key, (value, &ours.overflow), ours.expires_at)?;
                    replay.commit(false)?;
                }
                Some(_) if attempts > 0 => {
                    self.check(db, std::slice::from_ref(key), attempts - 1)?;
                }
                Some(_) => self.tally.refuse(CHANGING, key),
                None => self.tally.refuse(UNCOMPARED, key),
            }
        }
        Ok(())
    }
}

/// The next keys of a type, and advances the cursor.
fn scan(link: &mut Link<'_>, db: u64, name: &str, cursor: &mut Vec<u8>) -> Result<Vec<Vec<u8>>> {
    let reply = link.call(
        db,
        &[
            b"SCAN",
            cursor,
            b"COUNT",
            b"10000",
            b"TYPE",
            name.as_bytes(),
        ],
    )?;
    if let Value::Array(parts) = &reply
        && let [Value::Bulk(next), keys] = &parts[..]
        && let Some(keys) = description::words(keys)
    {
        cursor.clone_from(next);
        return Ok(keys);
    }
    bail!("unexpected reply to SCAN")
}
