//! A `SORT` across shards with `BY` or `GET` patterns. It runs on copies of its keys, in a temporary *scratch* keyspace that already has
//! the key to sort. This module adds the keys that the patterns expand to.

use std::collections::BTreeSet;

use command_spec::Reply;
use command_spec::estimate::transient;
use command_spec::reply::{ELEMENT_BYTES, NO_MEMORY};
use command_spec::split::elements;
use handlers::sort;

use super::{Call, Flow, Keys, named};
use crate::cross::step::Stop;

impl Call<'_, '_> {
    /// Fetches the keys that the patterns expand to. `keys` are the keys that the call names.
    pub(super) fn fetch_reached(&mut self, keys: &Keys) -> Flow {
        let unsorted: [&[u8]; 4] = [b"sort_ro", self.args[1], b"by", b"nosort"];
        let Some(selection) = sort::selection(self.args).filter(|_| self.run.copies_parts) else {
            return self.fetch_for(&unsorted, &["BY", "GET"], keys);
        };
        checked!(self.fetch_for(&unsorted, &["BY"], keys)?);
        let selection = Vec::from_iter(selection.iter().map(Vec::as_slice));
        self.fetch_for(&selection, &["GET"], keys)
    }

    /// Copies the keys that the patterns of `options` (`BY` or `GET`) expand to, for the elements that the call `listing` returns.
    fn fetch_for(&mut self, listing: &[&[u8]], options: &[&str], keys: &Keys) -> Flow {
        let listed = self.on_scratch(named(b"sort_ro"), self.db, listing);
        if listed == NO_MEMORY {
            return Err(Stop::NoMemory);
        }
        let (mut whole, mut parts, mut bytes) = (Keys::new(), BTreeSet::new(), 0);
        for element in elements(listed) {
            for (key, field) in sort::reached(self.args, options, &element) {
                let size = key.len() + 2 * ELEMENT_BYTES;
                let name = (self.shard_of(&key), self.db, key);
                let is_new = match self.run.copies_parts && !keys.contains_key(&name) {
                    true => parts.insert((name, field)),
                    false => whole.insert(name, true).is_none(),
                };
                if is_new {
                    bytes += size;
                    self.check_memory(bytes)?;
                }
            }
        }
        for ((_, db, key), field) in &parts {
            let (read, write): (&[u8], &[u8]) = match field {
                Some(_) => (b"hget", b"hset"),
                None => (b"get", b"set"),
            };
            let mut call = vec![read, key];
            call.extend(field);
            let value = match self.ask(&call)? {
                Reply::Bulk(value) => value,
                refusal if transient::is_too_large(&refusal) => return Err(Stop::NoMemory),
                // A value of another type counts as absent.
                _ => continue,
            };
            let call = [&[write], &call[1..], &[&value[..]]].concat();
            self.on_scratch(named(write), *db, &call);
            self.check_memory(0)?;
        }
        self.fetch(&whole)
    }
}
