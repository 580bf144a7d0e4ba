//! One batch: its units by shard, and the connections that wait for their replies.
//!
//! A *unit* is an atomic command or MULTI, and a *member* is the consecutive units of one connection. A shard may refuse a unit, and gives
//! the reason as a `Verdict`.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::rc::Rc;
use std::task::{Poll, Waker};

use base::{Db, ShardId};
use engine::Reply;
use engine::cross::batch::{Units, Verdict};
use engine::cross::receipts::Receipt;
use keyspace::{TransactionId, Version};

use crate::cross::Call;

/// A draft is full at this many commands and watched keys, or at `BYTES_MAX`.
const ITEMS_MAX: usize = 8192;
const BYTES_MAX: usize = 1 << 20;

/// A batch that collects units, and later distributes the shards' replies to its members.
#[derive(Default)]
pub(super) struct Draft {
    pub(super) parts: BTreeMap<ShardId, Part>,
    pub(super) members: Vec<Member>,
    units: Vec<Unit>,
    items: usize,
    /// A unit has Pub/Sub messages.
    pub(super) publishes: bool,
    /// The reply to one of the writes may hold stored data, as that of a pop does. The commit then waits through an outage for the replies.
    pub(super) pops: bool,
    size_bytes: usize,
}

/// The units for one shard.
#[derive(Default)]
pub(super) struct Part {
    pub(super) units: Units,
    /// One entry for each command or watched key: the number of its unit, and the position of its reply among those of the member. A
    /// watched key has no reply, and so no position.
    items: Vec<(u32, Option<u32>)>,
}

impl Part {
    /// The number of its commands and watched keys that have no reply yet.
    pub(super) fn len(&self) -> usize {
        self.items.len()
    }
}

struct Unit {
    member: u32,
    /// The unit's shard, if it has only one.
    shard: Option<ShardId>,
}

/// The consecutive units of one connection.
pub(super) struct Member {
    units: Range<u32>,
    /// The first refused unit.
    refused: Option<(u32, Verdict)>,
    replies: Vec<Option<Reply<'static>>>,
    /// The number of replies still outstanding.
    awaited: usize,
    /// Taken when the member is answered.
    mailbox: Option<Rc<Mailbox<Answer>>>,
    /// A random seed from the member's connection.
    pub(super) seed: u64,
    pub(super) trace: Option<Trace>,
    /// The id of its [`Receipt`], if another node has forwarded the member and may have to ask the shards for its outcome.
    pub(super) receipt: Option<TransactionId>,
}

/// For a client whose transactions the simulator traces: its number, and each unit's encoded commands with whether they write.
type Trace = (usize, Vec<(Vec<u8>, bool)>);

/// The outcome of a member's units.
pub(super) struct Answer {
    /// The number of leading units that have run, or may have.
    pub(super) units: usize,
    /// Why the next unit has not run.
    pub(super) verdict: Option<Verdict>,
    /// The replies to the parts of their commands, in order; `None` where one is lost.
    pub(super) replies: Vec<Option<Reply<'static>>>,
}

pub(super) struct Mailbox<T> {
    answer: Cell<Option<T>>,
    waker: Cell<Option<Waker>>,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Mailbox<T> {
        Mailbox {
            answer: Cell::new(None),
            waker: Cell::new(None),
        }
    }
}

impl<T> Mailbox<T> {
    pub(super) fn put(&self, answer: T) {
        self.answer.set(Some(answer));
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    pub(super) async fn answer(&self) -> T {
        poll_fn(|context| {
            self.answer.take().map_or_else(
                || {
                    self.waker.set(Some(context.waker().clone()));
                    Poll::Pending
                },
                Poll::Ready,
            )
        })
        .await
    }
}

impl Member {
    /// The units that run.
    pub(super) fn accepted(&self) -> Range<u32> {
        self.units.start..self.refused.map_or(self.units.end, |(unit, _)| unit)
    }

    fn answer(&mut self) {
        if let Some(mailbox) = self.mailbox.take() {
            mailbox.put(Answer {
                units: self.accepted().len(),
                verdict: self.refused.map(|(_, verdict)| verdict),
                replies: std::mem::take(&mut self.replies),
            });
        }
    }
}

impl Draft {
    pub(super) fn is_full(&self) -> bool {
        self.items >= ITEMS_MAX || self.size_bytes >= BYTES_MAX
    }

    /// Adds a member. `commands` is an estimate of its number of commands.
    pub(super) fn add_member(
        &mut self,
        commands: usize,
        seed: u64,
        client: Option<usize>,
    ) -> Rc<Mailbox<Answer>> {
        let (mailbox, first) = (Rc::<Mailbox<_>>::default(), self.units.len() as u32);
        self.members.push(Member {
            units: first..first,
            refused: None,
            replies: Vec::with_capacity(commands),
            awaited: 0,
            mailbox: Some(Rc::clone(&mailbox)),
            seed,
            receipt: None,
            trace: client.map(|client| (client, Vec::new())),
        });
        mailbox
    }

    pub(super) fn last_member(&mut self) -> &mut Member {
        self.members.last_mut().expect("a member has begun")
    }

    /// Adds a unit to the last member. `shard` is set if the unit uses only one.
    #[inline]
    pub(super) fn add_unit(&mut self, shard: Option<ShardId>, size_bytes: usize) {
        let member = self.members.len() as u32 - 1;
        self.last_member().units.end += 1;
        self.units.push(Unit { member, shard });
        self.size_bytes += size_bytes;
    }

    /// Adds a call for `shard` to the last unit. For a call that spans shards, `split` has the arguments of this shard's part.
    #[inline]
    pub(super) fn push(&mut self, shard: ShardId, call: &Call<'_>, split: Option<&[&[u8]]>) {
        let (command, args) = (call.command, split.unwrap_or(&call.args));
        let (unit, member) = (self.units.len() as u32 - 1, self.last_member());
        let position = member.replies.len() as u32;
        member.replies.push(None);
        member.awaited += 1;
        let part = self.parts.entry(shard).or_default();
        self.pops |= command.handler.is_write() && engine::returned::may_hold_data(command, args);
        match split {
            Some(args) => part.units.push(unit, command, call.db, args),
            None => part.units.push_encoded(unit, command, args, call.bytes),
        }
        part.items.push((unit, Some(position)));
        self.items += 1;
    }

    /// Adds a watched key to the last unit.
    pub(super) fn watch(&mut self, shard: ShardId, (db, version, key): (Db, Version, &[u8])) {
        let (unit, part) = (
            self.units.len() as u32 - 1,
            self.parts.entry(shard).or_default(),
        );
        part.units.watch(unit, db, version, key);
        part.items.push((unit, None));
        self.items += 1;
    }

    /// Appends the receipts of the members that have a part for that shard.
    pub(super) fn put_receipts(&self, shard: ShardId, out: &mut Vec<u8>) {
        let items = &self.parts[&shard].items;
        for Member { receipt, units, .. } in &self.members {
            let first = || items.get(items.partition_point(|it| it.0 < units.start));
            if let Some(id) = *receipt
                && first().is_some_and(|it| it.0 < units.end)
            {
                Receipt {
                    id,
                    units: units.clone(),
                }
                .encode(out);
            }
        }
    }

    /// Refuses a unit, and with it the later ones of its member.
    pub(super) fn refuse(&mut self, unit: u32, verdict: Verdict) {
        let Some(Unit { member, shard }) = self.units.get(unit as usize) else {
            return;
        };
        // With `Changed`, this shard may have answered from a later state than the other shards of the batch. A unit with only one shard
        // is still atomic, so it keeps its replies. The units behind it are refused, because they could show older data.
        let unit = unit + u32::from(verdict == Verdict::Changed && shard.is_some());
        let member = &mut self.members[*member as usize];
        let is_first = |(first, worst)| (unit, worst) < (first, verdict);
        if unit < member.units.end && member.refused.is_none_or(is_first) {
            member.refused = Some((unit, verdict));
        }
    }

    /// Refuses all units that have a part for that shard.
    pub(super) fn refuse_part(&mut self, shard: ShardId, verdict: Verdict) {
        let units: Vec<u32> = self.parts[&shard].items.iter().map(|it| it.0).collect();
        (units.into_iter()).for_each(|unit| self.refuse(unit, verdict));
    }

    /// Returns the number of units skipped for other transactions' locks, and the total number of units.
    pub(super) fn contention(&self) -> (usize, usize) {
        let contended = |member: &&Member| {
            matches!(
                member.refused,
                Some((_, Verdict::Contended | Verdict::Locked))
            )
        };
        let skipped = |member: &Member| member.units.len() - member.accepted().len();
        (
            self.members.iter().filter(contended).map(skipped).sum(),
            self.units.len(),
        )
    }

    /// Removes the refused units, and answers the members that have no others. Returns the ranges of the removed units.
    pub(super) fn skip_refused(&mut self) -> Vec<Range<u32>> {
        let refused = self.members.iter().filter(|it| it.refused.is_some());
        let skipped: Vec<_> = refused.map(|it| it.accepted().end..it.units.end).collect();
        if !skipped.is_empty() {
            for part in self.parts.values_mut() {
                part.items.retain(|(unit, position)| {
                    let member = &mut self.members[self.units[*unit as usize].member as usize];
                    let runs = member.accepted().contains(unit);
                    member.awaited -= usize::from(!runs && position.is_some());
                    runs
                });
            }
            let idle = self.members.iter_mut().filter(|it| it.awaited == 0);
            idle.for_each(Member::answer);
        }
        skipped
    }

    /// Whether every member has its answer.
    pub(super) fn is_answered(&self) -> bool {
        self.members.iter().all(|member| member.mailbox.is_none())
    }

    /// Distributes a shard's replies, and answers the members that await no others. Missing replies count as lost.
    pub(super) fn deliver(
        &mut self,
        shard: ShardId,
        mut replies: impl Iterator<Item = Option<Reply<'static>>>,
    ) {
        let items = self
            .parts
            .get_mut(&shard)
            .map(|it| std::mem::take(&mut it.items));
        for (unit, position) in items.into_iter().flatten() {
            let Some(position) = position else { continue };
            let member = &mut self.members[self.units[unit as usize].member as usize];
            member.replies[position as usize] = replies.next().flatten();
            member.awaited -= 1;
            if member.awaited == 0 {
                member.answer();
            }
        }
    }

    /// Answers the members that have no answer yet. If `verdict` is given, none of their units has run. Otherwise their outstanding replies
    /// count as lost.
    pub(super) fn end(&mut self, verdict: Option<Verdict>) {
        for member in &mut self.members {
            member.refused = verdict
                .map(|it| (member.units.start, it))
                .or(member.refused);
            member.answer();
        }
    }
}
