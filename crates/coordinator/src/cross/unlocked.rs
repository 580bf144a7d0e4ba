//! Reads that ignore locks: `SCAN`, `DBSIZE`, `RANDOMKEY`, and that of the ids from which a blocking `XREAD` starts.
//!
//! A transaction that is prepared on the shard may have committed at its home, where clients already see it. So the read waits
//! for the transactions that were prepared when it first arrived. Later ones began to commit after it, so it cannot starve.

use base::ShardId;
use commands::Reply;
use commands::cross::protocol::{self, AWAIT, HOLDING};
use commands::cross::{Halt, Outcome};
use keyspace::TransactionId;
use shard::{Commands, Refusal};

use super::{WAITS_MAX, ask};
use crate::{Host, refusals};

/// Returns the replies to the reads that `add_reads` appends, or only the first halt among them. They use these `keys`, or
/// without any all of the shard. Format 2 and later.
pub(crate) async fn read(
    host: &impl Host,
    shard: ShardId,
    keys: &[&[u8]],
    add_reads: impl Fn(&mut Commands),
) -> Result<Vec<Reply<'static>>, Refusal> {
    let (mut awaited, mut waits) = (None::<Vec<TransactionId>>, 0);
    loop {
        let mut commands = super::request(&HOLDING, &protocol::writers_argument(keys));
        add_reads(&mut commands);
        let mut replies = host.submit(shard, commands).await.outcome?;
        if let Some(halt) = Halt::split_off(&mut replies) {
            return Ok(vec![halt.reply()]);
        }
        let mut replies = replies.into_iter();
        let held = replies.next().map(|reply| Outcome::of(&HOLDING, reply));
        let Some(Outcome::Holders(mut prepared)) = held else {
            return Err(Refusal::Busy);
        };
        if let Some(earlier) = &awaited {
            prepared.retain(|id| earlier.binary_search(id).is_ok());
        }
        let Some(last) = prepared.last() else {
            return Ok(replies.collect());
        };
        let (_timer, argument) = (
            host.time_lock_wait(),
            protocol::await_argument(*last, false),
        );
        while ask(host, shard, &AWAIT, &argument)
            .await
            .map_err(refusals::without_effect)?
            == Outcome::Pending
        {
            waits += 1;
            if waits == WAITS_MAX {
                return Err(Refusal::Busy);
            }
        }
        prepared.sort_unstable();
        awaited = Some(prepared);
    }
}
