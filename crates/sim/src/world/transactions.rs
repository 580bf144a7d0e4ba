//! The clients of the [multi-key workload](crate::workload). Each has one connection at a time.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use engine::Reply;

use super::clients::PATIENCE;
use super::{Calls, World};
use crate::invariants::{Invariant, Violation, violated};
use crate::network::Machine;
use crate::plan::Plan;
use crate::process::Caller;
use crate::scene::{Event, Scene};
use crate::serializability::{self, Op, Outcome, Transaction};
use crate::workload::Work;
use crate::workload::observe::Dialog;

/// The timeout that the manual recommends for clients.
const RESEND_AFTER: Duration = Duration::from_secs(5);

/// Work is named by its position in the plan.
#[derive(Default)]
pub(super) struct Transactions {
    /// The work that each client has not begun.
    planned: BTreeMap<u32, VecDeque<usize>>,
    open: BTreeMap<usize, (Machine, Dialog)>,
    history: Vec<Transaction>,
    /// The first work that failed without a fault. An anomaly is reported before it.
    unserved: Option<String>,
}

impl Transactions {
    pub(super) fn history(&self) -> &[Transaction] {
        &self.history
    }

    pub(super) fn begin(&mut self, plan: &Plan, scene: &mut Scene) {
        for (number, planned) in plan.work.iter().enumerate() {
            let queue = self.planned.entry(planned.client).or_default();
            if queue.is_empty() {
                scene.queue.put(planned.at, Event::Work(planned.client));
            }
            queue.push_back(number);
        }
    }

    pub(super) fn are_done(&self) -> bool {
        self.open.is_empty() && self.planned.values().all(VecDeque::is_empty)
    }
}

impl World {
    /// A client begins its next work.
    pub(super) fn begin_work(&mut self, client: u32) {
        let now = self.scene.now();
        let queue = self.transactions.planned.entry(client).or_default();
        let Some(number) = queue.pop_front() else {
            return;
        };
        let planned = &self.plan.work[number];
        let machines = self.plan.machines;
        let machine = (0..machines)
            .map(|step| Machine((planned.machine.0 + step) % machines))
            .find(|machine| self.sites[machine.index()].process.is_some());
        // A client that fell behind during an outage skips work.
        let Some(machine) = machine.filter(|_| now < planned.at + Duration::from_secs(1)) else {
            return self.schedule_work(client);
        };
        if !self.sessions.begin(number, &planned.work) || self.awaits_maxmemory() {
            return self.schedule_work(client);
        }
        let dialog = Dialog {
            number: number as u64,
            client,
            called: now,
            sent: 0,
            replies: Vec::new(),
            returned: now,
        };
        self.transactions.open.insert(number, (machine, dialog));
        self.send_work(number);
    }

    fn send_work(&mut self, number: usize) {
        let timeout = if self.plan.resends {
            RESEND_AFTER
        } else {
            PATIENCE
        };
        self.scene.after(timeout, Event::WorkTimeout(number));
        self.continue_work(number, Vec::new());
    }

    /// A client gives up, or sends its request again on a new connection. Its application sees only the last replies.
    pub(super) fn time_out_work(&mut self, number: usize) {
        let resends = self.plan.resends && self.scene.now() < self.quiet_since();
        let open = self.transactions.open.get_mut(&number);
        let Some((machine, dialog)) = open.filter(|_| resends) else {
            return self.end_work(number);
        };
        (dialog.sent, dialog.replies) = (0, Vec::new());
        self.sites[machine.index()].hang_up(Caller::Work(number), self.scene.now());
        self.scene.note(|| format!("work {number} is sent again"));
        self.send_work(number);
    }

    /// A client receives replies.
    pub(super) fn continue_work(&mut self, number: usize, replies: Vec<Reply<'static>>) {
        let Some((machine, dialog)) = self.transactions.open.get_mut(&number) else {
            return;
        };
        dialog.replies.extend(replies);
        dialog.returned = self.scene.now();
        self.sessions.note_round(number, &self.scene);
        let commands = self.plan.work[number].work.next_commands(&dialog.replies);
        let (machine, caller) = (*machine, Caller::Work(number));
        match &mut self.sites[machine.index()].process {
            Some(process) if !commands.is_empty() => {
                if dialog.sent == 0 {
                    process.front.connect(caller);
                }
                dialog.sent += commands.len();
                process.front.receive(caller, &commands);
                self.at(machine, Event::Readable(machine));
            }
            _ => self.end_work(number),
        }
    }

    /// The connections to a machine are lost.
    pub(super) fn end_work_at(&mut self, machine: Machine) {
        let open = self.transactions.open.iter();
        let lost = open.filter_map(|(number, (at, _))| (*at == machine).then_some(*number));
        for number in lost.collect::<Vec<_>>() {
            self.end_work(number);
        }
    }

    /// A client closes its connection, with or without replies.
    pub(super) fn end_work(&mut self, number: usize) {
        let Some((machine, dialog)) = self.transactions.open.remove(&number) else {
            return;
        };
        self.sites[machine.index()].hang_up(Caller::Work(number), self.scene.now());
        let work = &self.plan.work[number].work;
        let shown = || {
            let (client, called) = (dialog.client, dialog.called.as_secs_f64());
            let replies = &dialog.replies;
            let m = machine.0;
            format!("client {client} by m{m}: {work:?} at {called:.4}: {replies:?}")
        };
        match dialog.transactions(work) {
            _ if self.sessions.end(number, &dialog) => self.scene.note(shown),
            Some(transactions) => {
                for transaction in &transactions {
                    self.scene
                        .note(|| format!("by m{}: {work:?}: {transaction}", machine.0));
                }
                self.transactions.history.extend(transactions);
            }
            None => {
                let text = format!("impossible replies to {}", shown());
                self.scene.judge(violated(Invariant::Serializability, text));
            }
        }
        let is_oom = matches!(work, Work::Fill(fill) if self.fills.end(*fill, &dialog));
        if dialog.has_failed() && !is_oom {
            self.scene.note(shown);
            // A stalled apply keeps locks for longer than a transaction waits.
            let is_stalled = dialog.called < self.settings.apply_stall.end;
            let mut sent = Vec::new();
            while sent.len() < dialog.sent {
                sent.extend(work.next_commands(&dialog.replies[..sent.len()]));
            }
            if self.must_serve(machine, dialog.called, &sent) && !is_stalled {
                self.transactions.unserved.get_or_insert_with(shown);
            }
        }
        // A transaction across shards has two rounds, and may wait for as many of another.
        self.check_progress(machine, dialog.called, 4, dialog.has_failed());
        self.schedule_work(dialog.client);
    }

    /// Checks the history, and counts its outcomes.
    pub(super) fn check_transactions(&self) -> Result<Calls, Violation> {
        let mut history = self.transactions.history.clone();
        // A kill is an error of one script, like `WRONGTYPE`: its pipeline goes on, even if the reply never arrives. The script must have no effect.
        for transaction in &mut history {
            if let [Op::Append { value, .. }] = transaction.ops[..]
                && self.scene.witness.killed_appends.contains(&value)
                && !matches!(transaction.outcome, Outcome::Committed(_))
            {
                (transaction.pipeline, transaction.outcome) = (None, Outcome::Aborted);
            }
        }
        if !self.scene.witness.may_have_lost_writes()
            && let Err(anomaly) = serializability::check(&history)
        {
            return violated(Invariant::Serializability, anomaly.to_string());
        }
        if let Some(work) = &self.transactions.unserved {
            return violated(
                Invariant::Liveness,
                format!("long after the last fault, {work}"),
            );
        }
        let mut calls = Calls::default();
        for transaction in history {
            match transaction.outcome {
                Outcome::Committed(_) => calls.answered += 1,
                Outcome::Unknown => calls.unknown += 1,
                Outcome::Aborted => calls.refused += 1,
            }
        }
        Ok(calls)
    }

    fn schedule_work(&mut self, client: u32) {
        if let Some(&next) = self.transactions.planned[&client].front() {
            let soonest = self.scene.now() + Duration::from_micros(20);
            let at = self.plan.work[next].at.max(soonest);
            self.scene.queue.put(at, Event::Work(client));
        }
    }
}
