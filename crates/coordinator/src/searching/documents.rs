//! `FT.GET` and `FT.MGET`, which are searches for keys.

use std::collections::BTreeMap;

use commands::Reply;
use commands::searching::{ANSWER_BYTES, Call};
use keyspace::indexes::row_bytes;
use search::query::LIST_ARGUMENTS_MAX;

use super::{Outcome, Searcher, Stop, replies};
use crate::{Host, refusals};

impl<H: Host> Searcher<'_, H> {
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
        let hits = self.find(&target, &call, &args).await?.hits;
        let found = BTreeMap::from_iter(hits.iter().map(|it| (&it.key[..], &it.fields)));
        let each = || keys.iter().map(|key| found.get(key));
        // A key may be named many times.
        if each().flatten().map(|it| row_bytes(it)).sum::<usize>() > ANSWER_BYTES {
            return Err(Stop::Reply(refusals::text(
                "ERR the documents take more than 256 MiB; ask for fewer keys",
            )));
        }
        Ok(each()
            .map(|it| it.map_or(Reply::Null, |it| replies::flat(it)))
            .collect())
    }
}
