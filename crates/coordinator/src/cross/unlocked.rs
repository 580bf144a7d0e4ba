//! Reads that ignore locks: `SCAN`, `DBSIZE`, `RANDOMKEY`, and the lookup of the stream ids from which a blocking `XREAD` starts.
//!
//! A transaction that is prepared on this shard may already have committed on the shard that decides it, where clients see its writes. So
//! the read waits for the transactions that were prepared when it first arrived. It need not wait for later ones, which began to commit
//! after the read began, and so it cannot starve.

use base::ShardId;
use engine::Reply;
use engine::cross::protocol::{self, AWAIT, HOLDING};
use engine::cross::{Halt, Outcome};
use keyspace::TransactionId;
use shard::{Commands, Refusal};

use super::{WAITS_MAX, ask};
use crate::host::Host;
use crate::refusals;

/// Returns the replies to the reads that `add_reads` appends, or only the first halt among them. The reads use `keys`, or the whole shard
/// if that is empty.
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
