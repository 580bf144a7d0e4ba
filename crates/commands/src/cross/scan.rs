//! One call of SCAN over several shards.

use base::{Format, ShardId, SlotMap};

use super::overlay::elements;
use crate::split::{self, Route};
use crate::{Reply, by_name, scan};

/// Goes on at the next shard until it has as many keys as `COUNT` asks for, so that a small database takes one call.
pub struct Scan<'a> {
    args: &'a [&'a [u8]],
    cursor: Vec<u8>,
    keys: Vec<Reply<'static>>,
}

impl<'a> Scan<'a> {
    /// For a call of SCAN.
    pub fn new(args: &'a [&'a [u8]]) -> Scan<'a> {
        Scan {
            args,
            cursor: args[1].to_vec(),
            keys: Vec::new(),
        }
    }

    /// The next call, and its shard.
    pub fn call(&self, slots: &SlotMap) -> (ShardId, Vec<&[u8]>) {
        let args = [&[self.args[0], &self.cursor], &self.args[2..]].concat();
        let spec = &by_name(b"scan").expect("SCAN is a command").spec;
        let Route::Walk(shard) = split::route(spec, &args, slots) else {
            unreachable!("SCAN has a cursor")
        };
        (shard, args)
    }

    /// Takes the reply to that call. Returns the client's reply once there is one.
    pub fn take(&mut self, reply: Reply<'static>, slots: &SlotMap) -> Option<Reply<'static>> {
        let mut page = match reply {
            Reply::Array(page) => page,
            refusal => return Some(refusal),
        };
        self.keys.extend(page.pop().map_or(Vec::new(), elements));
        let count = scan::Options::parse(&self.args[2..], None, Format::LATEST)
            .map_or(0, |options| options.count);
        if let Some(Reply::Bulk(next)) = page.first()
            && **next != *b"0"
            && self.keys.len() < count
        {
            let shard = self.call(slots).0;
            self.cursor = next.to_vec();
            if self.call(slots).0 != shard {
                return None;
            }
        }
        page.push(Reply::Array(std::mem::take(&mut self.keys)));
        Some(Reply::Array(page))
    }
}
