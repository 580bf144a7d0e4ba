//! SCRIPT KILL, FUNCTION KILL and FUNCTION STATS: a script may run at any shard, so all leaders are asked.

use base::ShardId;
use commands::Reply;
use commands::watch::{ASK, NOTBUSY, Question};

use crate::Host;
use crate::host::{call, join_all};

/// The reply to a question. `None` for FUNCTION STATS while no function runs for long: shard 0 answers that as usual.
pub async fn ask(host: &impl Host, question: Question) -> Option<Reply<'static>> {
    let argument = question.encode();
    let args = [&argument[..]];
    let shards = (0..host.routing().shards()).map(ShardId);
    let mut answers = join_all(shards.map(|shard| call(host, shard, &ASK, &args))).await;
    answers.retain(|answer| *answer != Reply::Null);
    // Otherwise the first answer tells why a script was not killed, and that of a shard without a leader comes last.
    let succeeded = answers.iter().position(|answer| !answer.is_error());
    let mut answers = answers.into_iter();
    match question {
        Question::Stats => answers.nth(succeeded?),
        Question::Kill { .. } => answers.nth(succeeded.unwrap_or(0)).or(Some(NOTBUSY)),
    }
}
