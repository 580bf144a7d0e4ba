//! Finds the clients' requests in the logs, in the order in which they took effect.

use std::collections::BTreeMap;

use base::Timestamp;
use engine::blocking::Wait;
use engine::{Reply, by_name, log};
use keyspace::{SlotOwnership, TransactionId};

use super::super::replay::{Correction, DECISION, Executed, OVERDUE};
use crate::op::Words;
use crate::table::{Record, Request};

/// For each transaction that was proposed with writes: its sessions in order, each with the commands that its client had sent.
pub type Proposals = BTreeMap<TransactionId, Vec<(usize, Vec<Words>)>>;

/// A request takes effect, or the time of a shard is set back.
pub(super) struct Step {
    /// The positions of its session among the records, and of itself in that.
    pub(super) session: usize,
    pub(super) request: usize,
    /// See [`Executed::progress`].
    pub(super) progress: usize,
    pub(super) time: Timestamp,
    /// The form in which a blocked command is served.
    pub(super) take: Option<Words>,
    /// There is no session then, and `time` is the shard's before the correction.
    pub(super) corrected: Option<Swept>,
}

/// The keys that expire by the time that a shard is set back from.
pub(super) enum Swept {
    /// All of that shard.
    Shard(SlotOwnership),
    /// Those of a transaction that was prepared there, once it has run.
    Keys(Words),
}

/// Adds the corrections to the steps, each before the writes of its entry.
pub(super) fn with_corrections(steps: Vec<Step>, corrections: &[Correction]) -> Vec<Step> {
    let step = |it: &Correction| Step {
        session: 0,
        request: 0,
        progress: it.progress,
        time: it.from,
        take: None,
        corrected: Some(Swept::Shard(it.slots.clone())),
    };
    let mut all = Vec::from_iter(corrections.iter().map(step).chain(steps));
    all.sort_by_key(|step| step.progress);
    all
}

/// The records are in the order of their start. The error names a write that nobody sent.
pub(super) fn steps(
    records: &[&Record],
    proposals: &Proposals,
    executed: &[Executed],
) -> Result<Vec<Step>, String> {
    // The senders of each form that a log can hold, in the order of their start.
    let mut senders: BTreeMap<(u8, Words), Vec<(usize, usize)>> = BTreeMap::new();
    for (session, record) in records.iter().enumerate() {
        for (number, request) in record.session.requests.iter().enumerate() {
            for form in logged_forms(request, record.session.db) {
                let senders = senders.entry((record.session.db, form)).or_default();
                senders.push((session, number));
            }
        }
    }
    let mut steps = Vec::new();
    for write in executed {
        let mut words = write.words.clone();
        let name = String::from_utf8_lossy(&write.words[0]);
        let step = |session, request| Step {
            session,
            request,
            progress: write.progress,
            time: write.time,
            take: (name == "take").then(|| write.words.clone()),
            corrected: None,
        };
        match (&name[..], write.transaction) {
            (DECISION, Some(id)) => {
                for (number, commands) in proposals.get(&id).into_iter().flatten() {
                    let (session, requests) = proposed(records, *number, commands, &steps)?;
                    steps.extend(requests.map(|request| step(session, request)));
                }
            }
            (OVERDUE, Some(_)) => steps.push(Step {
                corrected: Some(Swept::Keys(words.split_off(1))),
                ..step(0, 0)
            }),
            (_, Some(_)) | ("script" | "function", _) => {}
            ("exec", _) if write.reply == Reply::NullArray => {}
            // The probe of a client that waits for several shards.
            ("take", _) if words[1] == b"ready" => {}
            _ if by_name(&words[0]).is_none() && !matches!(&name[..], "exec" | "take") => {}
            _ => {
                if name == "exec" {
                    words.remove(1);
                }
                // A session is not started while an equal request may still take effect.
                let all = senders
                    .get(&(write.db.number(), words))
                    .into_iter()
                    .flatten();
                let mut begun = all.filter(|(at, _)| records[*at].moments[0].0 <= write.progress);
                let unknown = || format!("nobody sent {}", shown(&write.words));
                let (session, request) = *begun.next_back().ok_or_else(unknown)?;
                steps.push(step(session, request));
            }
        }
    }
    Ok(steps)
}

/// The requests of a transaction: a MULTI, or a part of a pipeline. Of equal ones, those count that follow the `earlier` steps.
fn proposed(
    records: &[&Record],
    number: usize,
    commands: &[Words],
    earlier: &[Step],
) -> Result<(usize, std::ops::Range<usize>), String> {
    let session = records.iter().position(|record| record.number == number);
    let session = session.expect("all sessions have ended");
    let requests = &records[session].session.requests;
    let last = (earlier.iter()).rfind(|step| step.corrected.is_none() && step.session == session);
    let next = last.map_or(0, |step| step.request + 1);
    for first in (next..requests.len()).chain(0..next) {
        let mut sent = Vec::new();
        for (last, request) in requests.iter().enumerate().skip(first) {
            sent.extend(request.commands());
            if sent == commands {
                return Ok((session, first..last + 1));
            }
        }
    }
    Err(format!(
        "session {number} did not send {}",
        shown(&commands.concat())
    ))
}

/// How a request stands in the log of a single shard. A transaction is given without its watched keys.
fn logged_forms(request: &Request, db: u8) -> Vec<Words> {
    let commands = request.commands();
    let (db, mut queued) = (base::Db::new(db), Vec::new());
    let mut forms = Vec::new();
    for words in &commands {
        let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let command = by_name(args[0]).expect("clients send known commands");
        log::encode(&mut queued, command.id, db, &args[1..]);
        forms.push(words.clone());
        if let Some(wait) = Wait::of(command, &args) {
            let takes = args[wait.keys.clone()]
                .iter()
                .map(|key| wait.take(&args, key));
            forms.extend(takes.map(|take| take.into_iter().map(Vec::from).collect()));
        }
    }
    match request {
        Request::Multi(_) => vec![vec![b"exec".to_vec(), queued]],
        _ => forms,
    }
}

fn shown(words: &Words) -> String {
    words.join(&b' ').escape_ascii().to_string()
}
