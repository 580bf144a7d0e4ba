//! Documents by key: `FT.GET` and `FT.MGET`, which are searches, and `FT.DEL`.

use std::collections::BTreeMap;

use engine::Reply;
use engine::argument::{SYNTAX, is};
use engine::searching::{ANSWER_BYTES, Call};
use keyspace::indexes::row_bytes;
use search::query::LIST_ARGUMENTS_MAX;

use super::{Outcome, Searcher, Stop, replies};
use crate::cross::{self, TransactionHost};
use crate::refusals;

impl<H: TransactionHost> Searcher<'_, H> {
    /// `FT.DEL`.
    pub(super) async fn delete_document(&mut self, args: &[&[u8]]) -> Outcome {
        let key = self.deleted_key(args)?;
        Ok(cross::unlink(self.host, self.rng.draw(), &[key]).await)
    }

    /// The key that `FT.DEL` deletes. It must be under one of the index's prefixes, because the user's access is checked only for those.
    pub(super) fn deleted_key<'a>(&self, args: &[&'a [u8]]) -> Outcome<&'a [u8]> {
        let target = self.target(args[1])?;
        self.permit(&target.schema, true)?;
        Err(Stop::Reply(match args[3..] {
            // The `DD` option, which also deletes the key, is implied: a document cannot leave the index while its key exists.
            [option] if !is(option, "dd") => SYNTAX,
            [_, _, ..] => SYNTAX,
            _ if !target.schema.covers(args[2]) => Reply::ZERO,
            _ => return Ok(args[2]),
        }))
    }

    /// For each key, its fields and values, or null unless the index has it.
    pub(super) async fn documents(
        &mut self,
        index: &[u8],
        keys: &[&[u8]],
    ) -> Outcome<Vec<Reply<'static>>> {
        if keys.len() > LIST_ARGUMENTS_MAX {
            return Err(Stop::Reply(Reply::error(format_args!(
                "ERR FT.MGET takes at most {LIST_ARGUMENTS_MAX} keys"
            ))));
        }
        let (target, count) = (self.target(index)?, keys.len().to_string());
        let count = count.as_bytes();
        let head: [&[u8]; 8] = [
            b"ft.search",
            index,
            b"*",
            b"limit",
            b"0",
            count,
            b"inkeys",
            count,
        ];
        let args = [&head, keys].concat();
        let call = Call::parse(&args, &target.schema)?;
        let hits = self.find(&target, &call, &args).await?.found.hits;
        let found = BTreeMap::from_iter(hits.iter().map(|it| (&it.key[..], &it.fields)));
        let each = || keys.iter().map(|key| found.get(key));
        // Check the size before building the reply, since a key that is named many times is copied each time.
        if each().flatten().map(|it| row_bytes(it)).sum::<usize>() > ANSWER_BYTES {
            return Err(Stop::Reply(refusals::text(
                "ERR the documents take more than 256 MiB; ask for fewer keys",
            )));
        }
        Ok(each()
            .map(|it| it.map_or(Reply::Null, |it| replies::flat(it.to_vec())))
            .collect())
    }
}
