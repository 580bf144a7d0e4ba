//! One call of SCAN over several shards.

use base::{Format, ShardId, SlotMap};

use super::overlay::elements;
use crate::split::{self, Route};
use crate::{Reply, by_name, scan};

/// Goes on at the next shard until it has as many keys as `COUNT` asks for, so that a small database takes one call.
pub struct Scan<'a> {
    args: &'a [&'a [u8]],
    slots: &'a SlotMap,
    cursor: Vec<u8>,
    keys: Vec<Reply<'static>>,
}

impl<'a> Scan<'a> {
    /// For a call of SCAN.
    pub fn new(args: &'a [&'a [u8]], slots: &'a SlotMap) -> Scan<'a> {
        Scan {
            args,
            slots,
            cursor: args[1].to_vec(),
            keys: Vec::new(),
        }
    }

    /// The next call, and its shard.
    pub fn call(&self) -> (ShardId, Vec<&[u8]>) {
        let args = [&[self.args[0], &self.cursor], &self.args[2..]].concat();
        let spec = &by_name(b"scan").expect("SCAN is a command").spec;
        let Route::Walk(shard) = split::route(spec, &args, self.slots) else {
            unreachable!("SCAN has a cursor")
        };
        (shard, args)
    }

    /// Takes the reply to that call. Returns the client's reply once there is one.
    pub fn take(&mut self, reply: Reply<'static>) -> Option<Reply<'static>> {
        let has_ended =
            matches!(&reply, Reply::Array(page) if page.first() == Some(&Reply::bulk(b"0")));
        let mut page = match split::next_cursor(reply, self.call().0, self.slots) {
            Reply::Array(page) => page,
            refusal => return Some(refusal),
        };
        self.keys.extend(page.pop().map_or(Vec::new(), elements));
        let count = scan::Options::parse(&self.args[2..], None, Format::LATEST)
            .map_or(0, |options| options.count);
        match page.first() {
            Some(Reply::Bulk(next)) if has_ended && **next != *b"0" && self.keys.len() < count => {
                self.cursor = next.to_vec();
                None
            }
            _ => {
                page.push(Reply::Array(std::mem::take(&mut self.keys)));
                Some(Reply::Array(page))
            }
        }
    }
}
