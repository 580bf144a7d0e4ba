//! One call of SCAN over several shards.
//!
//! All shards walk their keys in the same order. Where one shard owns the cursor's slot, it gets the call as it is. Where key families
//! (prefixes with their own placement) divide the slot, each owner returns a [part](SCAN_PART), and the page ends where the shortest part
//! does. So the cursor does not depend on which shard owns a key, and a key that moves is not missed.

use std::collections::BTreeSet;

use base::{Format, ShardId, SlotMap, SlotRange};
use command_spec::split::elements;
use command_spec::{Command, Handler, ReadContext, Reply, Spec};
use handlers::keys::scan::{self, parse_cursor};
use keyspace::{Keyspace, ShardState};

const SCAN: &Command = &scan::COMMANDS[0];

/// Scans the keys that this shard has, even in slots that it shares with other shards (format 3). It must follow an
/// [`EXPECT`](super::EXPECT). Each key in the reply is a pair of its [cursor](Keyspace::cursor_of) and its name.
pub static SCAN_PART: Command = Spec {
    name: "scan-part",
    ..SCAN.spec
}
.command(670, Handler::Read(part));

fn part<'k>(state: &'k ShardState, args: &[&[u8]], context: ReadContext) -> Reply<'k> {
    let mut reply = scan::scan(state, args, context).unwrap_or_else(|refusal| refusal);
    if let Reply::Array(page) = &mut reply
        && let [_, Reply::Array(keys)] = &mut page[..]
    {
        for key in keys {
            if let Reply::Bulk(name) = key {
                let cursor = Reply::Integer(state.cursor_of(name).cast_signed());
                *key = Reply::Array(vec![cursor, std::mem::replace(key, Reply::Null)]);
            }
        }
    }
    reply
}

/// The cursor of a page, or `u64::MAX` after the last one; and its keys.
fn split_page(mut page: Vec<Reply<'static>>) -> (u64, Vec<Reply<'static>>) {
    let keys = page.pop().map_or(Vec::new(), elements);
    let next = match page.first() {
        Some(Reply::Bulk(next)) => parse_cursor(next).filter(|next| *next != 0),
        _ => None,
    };
    (next.unwrap_or(u64::MAX), keys)
}

fn join_page(next: u64, keys: Vec<Reply<'static>>) -> Reply<'static> {
    scan::page(if next == u64::MAX { 0 } else { next }, keys)
}

/// The key of a pair of [`SCAN_PART`], if it comes before that cursor.
fn key_before<'p>(pair: &'p Reply<'static>, end: u64) -> Option<&'p Reply<'static>> {
    match pair {
        Reply::Array(pair) => match &pair[..] {
            [Reply::Integer(cursor), key] => (cursor.cast_unsigned() < end).then_some(key),
            _ => None,
        },
        _ => None,
    }
}

/// The reply to a [`SCAN_PART`] after speculative writes: the visible keys of the shard's page, plus the copied keys that fall within that
/// page.
pub(super) fn overlaid(
    page: Vec<Reply<'static>>,
    copies: Reply<'static>,
    is_visible: impl Fn(&Reply<'_>) -> bool,
) -> Reply<'static> {
    let ((next, mut keys), (_, mut copies)) = (split_page(page), split_page(elements(copies)));
    keys.retain(|pair| key_before(pair, next).is_some_and(&is_visible));
    copies.retain(|pair| key_before(pair, next).is_some());
    keys.append(&mut copies);
    join_page(next, keys)
}

/// A SCAN in progress. It continues on the next shards until it has `COUNT` keys, so that a small database takes one call.
pub struct Scan<'a> {
    args: &'a [&'a [u8]],
    cursor: Vec<u8>,
    keys: Vec<Reply<'static>>,
}

impl<'a> Scan<'a> {
    /// Starts at the cursor in `args`, a call of SCAN.
    pub fn new(args: &'a [&'a [u8]]) -> Scan<'a> {
        Scan {
            args,
            cursor: args[1].to_vec(),
            keys: Vec::new(),
        }
    }

    /// The owners of the cursor's slot, and the cursor at which the owners may change.
    fn owners(&self, slots: &SlotMap) -> (BTreeSet<ShardId>, u64) {
        let Some(cursor) = parse_cursor(&self.cursor) else {
            return ([ShardId(0)].into(), u64::MAX);
        };
        let slot = Keyspace::slot_of_cursor(cursor).unwrap_or(SlotRange::ALL.last);
        let end = slots.range_at(slot).next();
        (
            slots.owners_at(slot).collect(),
            end.map_or(u64::MAX, Keyspace::cursor_at),
        )
    }

    /// The shards of the next call, and the call.
    pub fn call(&self, slots: &SlotMap) -> (BTreeSet<ShardId>, &'static Command, Vec<&[u8]>) {
        let (shards, _) = self.owners(slots);
        let command = if shards.len() == 1 { SCAN } else { &SCAN_PART };
        let args = [&[self.args[0], &self.cursor], &self.args[2..]].concat();
        (shards, command, args)
    }

    /// Consumes the replies to [`Scan::call`], which must have used the same map. Returns the client's reply once it is complete.
    pub fn take(
        &mut self,
        replies: Vec<Reply<'static>>,
        slots: &SlotMap,
    ) -> Option<Reply<'static>> {
        let (shards, end) = self.owners(slots);
        let (mut next, mut keys) = (u64::MAX, Vec::new());
        for reply in replies {
            let (cursor, mut found) = match reply {
                Reply::Array(page) => split_page(page),
                refusal => return Some(refusal),
            };
            next = next.min(cursor);
            keys.append(&mut found);
        }
        if shards.len() > 1 {
            next = next.min(end);
            let pairs = keys.iter();
            keys = pairs
                .filter_map(|it| key_before(it, next))
                .cloned()
                .collect();
        }
        self.keys.append(&mut keys);
        let count = scan::Options::parse(&self.args[2..], None, Format::LATEST)
            .map_or(0, |options| options.count);
        if next != u64::MAX && self.keys.len() < count {
            self.cursor = next.to_string().into_bytes();
            if next == end || self.owners(slots).0 != shards {
                return None;
            }
        }
        Some(join_page(next, std::mem::take(&mut self.keys)))
    }
}
