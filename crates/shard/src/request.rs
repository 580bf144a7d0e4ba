//! What a session hands to a shard, and what it gets back.

mod encoding;

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use base::layout::OrZero;
use base::{Db, NodeId};
use bytes::Bytes;
use commands::blocking::{Wait, may_serve};
use commands::cross::commit::{RUN, SEAL};
use commands::cross::{EXPECT, GUARD, protocol};
use commands::log::{decode, decode_logged};
use commands::messages::{PUBLISH, QUEUED, RELAY};
use commands::no_op::Reading;
use commands::watch::{ASK, Question};
use commands::{Command, Flags, Reply, ScriptObserver, growth, pinned, returned};
use keyspace::{Keyspace, Lookups, ShardState, tier};

pub use self::encoding::CommandsError;
use crate::{Confirmation, Priority};

/// Tells a request from others; the driver chooses it and finds the waiting session by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket(pub u64);

impl Ticket {
    /// Stands for a request that is answered already. Its response is dropped.
    pub const ANSWERED: Ticket = Ticket(u64::MAX);
}

/// Commands of one session that take effect in their order, together with its [`Ticket`].
#[derive(Debug)]
pub struct Request {
    /// Whose request this is.
    pub ticket: Ticket,
    /// What is asked for.
    pub commands: Commands,
}

/// What became of a [`Request`].
#[derive(Debug)]
pub struct Response {
    /// Whose request this answers.
    pub ticket: Ticket,
    /// One reply for each command, in order, or why none of them was taken. A request of reads has fewer replies once they have
    /// grown over [`Response::LIMIT_BYTES`]. Before format 3, so has one with writes, all of which took effect even so.
    /// A term precedes [unconfirmed](Confirmation::Later) replies.
    pub outcome: Result<Vec<Reply<'static>>, Refusal>,
    /// The request's commands, so that those that halted can be sent elsewhere, and their memory can be used again. They are
    /// emptied after any refusal but [`Refusal::NotLeader`] and [`Refusal::DiskFull`].
    pub commands: Commands,
}

impl Response {
    /// Once the replies of one request take this much, the reads after its last write do not run: the replies exist all at once.
    pub const LIMIT_BYTES: usize = 256 << 20;
}

/// Why a request got no replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This replica does not lead the shard. It is certain that the request had no effect.
    NotLeader {
        /// Who does, as far as is known here.
        leader: Option<NodeId>,
    },
    /// The log has no room for it: the disk is full. It had no effect.
    DiskFull,
    /// Too much waits already. It had no effect.
    Busy,
    /// A script has run for longer than `busy-reply-threshold`. The request had no effect.
    ScriptBusy,
    /// No leader could be reached in time. It had no effect.
    Unreachable,
    /// The leader went away after it had taken the request: it may have taken effect, may do so later, or
    /// never.
    Uncertain,
    /// The leader is not in the term that the request [is to confirm](Confirmation::Of). It had no effect.
    OtherTerm,
}

// Kind 0 stands for replies in the outcome of a forwarded request. Kind 6 needs format 3, and kind 7 format 5.
base::tagged!(Refusal, "outcome", {
    1 => NotLeader { leader: OrZero },
    2 => DiskFull,
    3 => Busy,
    4 => Unreachable,
    5 => Uncertain,
    6 => ScriptBusy,
    7 => OtherTerm,
});

/// Whether a client has closed its connection; shared between the connection and its requests on the same node.
#[derive(Clone, Debug, Default)]
pub struct HangUp(Arc<AtomicU8>);

impl HangUp {
    /// The client has closed its connection.
    pub fn set(&self) {
        self.0.fetch_or(1, Ordering::Relaxed);
    }

    /// The client has closed its connection after waiting for a reply, so it may have sent its request again.
    pub fn give_up(&self) {
        self.0.fetch_or(2, Ordering::Relaxed);
    }

    /// The client has closed its connection after waiting for a reply, but may still be reading.
    pub fn set_late(&self) {
        self.0.fetch_or(8, Ordering::Relaxed);
    }

    /// See [`HangUp::set_late`].
    pub fn is_late(&self) -> bool {
        self.0.load(Ordering::Relaxed) & 8 != 0
    }

    /// The server ends the client's blocking command, which is to take nothing more. Until that is reset, the client counts as having given up.
    pub fn set_withdrawn(&self, is_withdrawn: bool) {
        match is_withdrawn {
            true => self.0.fetch_or(4, Ordering::Relaxed),
            false => self.0.fetch_and(!4, Ordering::Relaxed),
        };
    }

    /// See [`HangUp::set_withdrawn`].
    pub fn is_withdrawn(&self) -> bool {
        self.0.load(Ordering::Relaxed) & 4 != 0
    }

    /// Whether it has closed its connection.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed) != 0
    }

    /// Whether it has [given up](HangUp::give_up).
    pub fn has_given_up(&self) -> bool {
        self.0.load(Ordering::Relaxed) & (2 | 4) != 0
    }
}

/// What a client wants to learn about its own commands while they run.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// Receives the calls of its scripts.
    pub scripts: Option<ScriptObserver>,
    /// Its id, if the notifications of its writes are to be marked as its own (`CLIENT TRACKING NOLOOP`).
    pub marks_writes: Option<u64>,
    /// It tracks the keys that its scripts read.
    pub tracks: bool,
    /// A client monitors the calls of its scripts.
    pub shows_calls: bool,
    /// Set by [`Commands::decode`] if one of the commands may run a script.
    pub may_run_scripts: bool,
    /// It has found this node by Sentinel discovery, and must be sent to another one soon after this one is cut off.
    pub rediscovers: bool,
}

/// A run of commands.
///
/// Where some of them write, reads that follow a write of the same session ride along: they run when the entry that holds the
/// writes is applied, each at its place, and so see all that stands before it.
#[derive(Debug, Default)]
pub struct Commands(Option<Box<Fields>>);

/// The content of [`Commands`]. It is boxed, because a request is moved about twenty times on its way.
#[derive(Debug)]
pub struct Fields {
    /// The writes as they stand in a log entry, with the [logged reads](Commands::log_reads).
    pub(crate) writes: Writes,
    /// The other reads, in the same encoding; they never reach the log.
    pub(crate) reads: Vec<u8>,
    /// Which of the two each command is.
    pub(crate) order: Vec<Access>,
    /// See [`Commands::waits`].
    waits: bool,
    /// A blocking command was added with [`Commands::push_at_once`].
    is_at_once: bool,
    /// See [`Commands::set_trial`].
    is_trial: bool,
    /// Whether a write may make the data grow.
    grows: bool,
    /// Whether [`Commands::growth_bytes`] or [`Commands::reply_bytes`] has anything to predict.
    amplifies: bool,
    /// See [`Commands::may_serve`].
    may_serve: bool,
    /// Its last command may be a [no-op](commands::no_op).
    ends_with_no_op: bool,
    /// Some of the `writes` are reads.
    has_logged_reads: bool,
    /// See [`Commands::find_pops`].
    pops: Option<bool>,
    /// See [`Commands::set_no_touch`].
    pub(crate) no_touch: bool,
    /// See [`Commands::allow_stale`].
    pub(crate) stale: bool,
    /// See [`Commands::keep_replies`].
    pub(crate) confirmed: Option<u64>,
    /// How the leader is confirmed for them.
    pub confirmation: Confirmation,
    hang_up: Option<HangUp>,
    pub(crate) caller: Caller,
    /// Present while a replica fetches values for a request that only reads.
    pub(crate) cold: Option<Box<crate::reads::Cold>>,
}

impl Fields {
    const EMPTY: Fields = Fields {
        writes: Writes::Own(Vec::new()),
        reads: Vec::new(),
        order: Vec::new(),
        waits: false,
        is_at_once: false,
        is_trial: false,
        grows: false,
        amplifies: false,
        may_serve: false,
        ends_with_no_op: false,
        has_logged_reads: false,
        pops: None,
        no_touch: false,
        stale: false,
        confirmed: None,
        confirmation: Confirmation::Own,
        hang_up: None,
        cold: None,
        caller: Caller {
            scripts: None,
            marks_writes: None,
            tracks: false,
            shows_calls: false,
            may_run_scripts: false,
            rediscovers: false,
        },
    };
}

impl Deref for Commands {
    type Target = Fields;

    #[inline]
    fn deref(&self) -> &Fields {
        static EMPTY: Fields = Fields::EMPTY;
        self.0.as_deref().unwrap_or(&EMPTY)
    }
}

impl DerefMut for Commands {
    #[inline]
    fn deref_mut(&mut self) -> &mut Fields {
        #[cold]
        #[inline(never)]
        fn empty() -> Box<Fields> {
            Box::new(Fields::EMPTY)
        }
        self.0.get_or_insert_with(empty)
    }
}

/// Encoded writes. They are needed until the request is answered: it may have to be sent elsewhere.
#[derive(Clone, Debug)]
pub(crate) enum Writes {
    Own(Vec<u8>),
    /// A part of the log entry that holds them; boxed, so that the type is no larger than a `Vec`.
    Shared(Box<Bytes>),
}

impl Default for Writes {
    fn default() -> Writes {
        Writes::Own(Vec::new())
    }
}

impl Deref for Writes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Writes::Own(bytes) => bytes,
            Writes::Shared(bytes) => bytes,
        }
    }
}

impl Writes {
    /// Frees these bytes and uses `same`, which are equal.
    pub(crate) fn share(&mut self, same: Bytes) {
        debug_assert!(**self == *same);
        *self = Writes::Shared(Box::new(same));
    }

    #[inline]
    fn to_mut(&mut self) -> &mut Vec<u8> {
        if let Writes::Shared(_) = self {
            self.unshare();
        }
        match self {
            Writes::Own(bytes) => bytes,
            Writes::Shared(_) => unreachable!("they were copied"),
        }
    }

    #[cold]
    fn unshare(&mut self) {
        *self = Writes::Own(self.to_vec());
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Write,
    Read,
}

/// Whether it is a write that may make the data grow. What a transaction does is not looked at.
fn may_grow(command: &Command, args: &[&[u8]]) -> bool {
    command.spec.flags.contains(Flags::DENYOOM)
        || protocol::may_grow(command, args)
        || command.id == commands::transaction::EXEC.id
        || command.id == commands::import::IMPORT.id
        || [PUBLISH.id, QUEUED.id, RELAY.id].contains(&command.id)
}

/// Whether the growth or the reply of a call is predicted.
#[inline]
fn may_amplify(command: &Command, args: &[&[u8]]) -> bool {
    growth::is_predicted(command, args) || returned::is_predicted(command, args)
}

/// A leader's estimate for a call. If it needs values from the disk, it is at least their size.
fn estimate(
    keyspace: &Keyspace,
    (command, db, args): (&Command, Db, &[&[u8]]),
    predict: impl Fn(&Keyspace, &Command, Db, &[&[u8]]) -> usize,
) -> usize {
    if !keyspace.tier.is_on() {
        return predict(keyspace, command, db, args);
    }
    let mut bytes = 0;
    let missed = tier::attempt(|| bytes = predict(keyspace, command, db, args)).err();
    tier::take_damage();
    bytes.max(missed.iter().flatten().map(tier::Fetch::size_bytes).sum())
}

impl Commands {
    fn of(fields: Fields) -> Commands {
        Commands(Some(Box::new(fields)))
    }

    /// Adds a command. `args[0]` is its name.
    pub fn push(&mut self, command: &Command, db: Db, args: &[&[u8]]) {
        let it = &mut **self;
        it.grows |= may_grow(command, args);
        it.amplifies |= may_amplify(command, args);
        let (access, out) = if command.handler.is_write() {
            (Access::Write, it.writes.to_mut())
        } else {
            (Access::Read, &mut it.reads)
        };
        commands::log::encode(out, command.id, db, &args[1..]);
        it.order.push(access);
        it.waits |= may_wait(command, args);
        it.may_serve |= may_serve(&command.spec);
        // Only a guard may precede them, so an ordinary pipeline asks twice.
        it.ends_with_no_op =
            (it.ends_with_no_op || it.order.len() <= 2) && (command.spec.no_op)(args).is_some();
    }

    /// Adds a command that does what it can at once, and does not wait.
    pub fn push_at_once(&mut self, command: &Command, db: Db, args: &[&[u8]]) {
        self.push(command, db, args);
        self.is_at_once |= std::mem::take(&mut self.waits);
    }

    /// Moves the reads that a write follows into the log, so that every replica can halt the write if one fails. Needs format 5.
    #[inline]
    pub fn log_reads(&mut self) {
        if !self.reads.is_empty() && self.has_writes() {
            self.move_reads();
        }
    }

    fn move_reads(&mut self) {
        let it = &mut **self;
        let last_write = it.order.iter().rposition(|it| *it == Access::Write);
        let order = &mut it.order[..last_write.unwrap_or(0)];
        if !order.contains(&Access::Read) {
            return;
        }
        let (mut writes, mut reads, mut args) = (&it.writes[..], &it.reads[..], Vec::new());
        let mut logged = Vec::with_capacity(writes.len() + reads.len());
        let mut unlogged = Vec::new();
        for access in order {
            let bytes = match access {
                Access::Write => &mut writes,
                Access::Read => &mut reads,
            };
            let start = *bytes;
            args.clear();
            let (command, _) = decode_logged(bytes, &mut args).expect("it was encoded here");
            if *access == Access::Read && pinned::is_logged(command, &args) {
                (*access, it.has_logged_reads) = (Access::Write, true);
            }
            let out = match access {
                Access::Write => &mut logged,
                Access::Read => &mut unlogged,
            };
            out.extend_from_slice(&start[..start.len() - bytes.len()]);
        }
        logged.extend_from_slice(writes);
        unlogged.extend_from_slice(reads);
        (it.writes, it.reads) = (Writes::Own(logged), unlogged);
    }

    /// Frees the encoded writes, and uses `same`, which are equal.
    pub fn share_writes(&mut self, same: Bytes) {
        self.writes.share(same);
    }

    /// Puts a write without arguments before the commands.
    pub fn prepend(&mut self, command: &Command) {
        let mut write = Vec::new();
        commands::log::encode(&mut write, command.id, Db::default(), &[]);
        self.writes.to_mut().splice(..0, write);
        self.order.insert(0, Access::Write);
    }

    /// Puts an [`EXPECT`] with that argument before the commands.
    pub fn expect(&mut self, belief: &[u8]) {
        let mut expect = Vec::new();
        commands::log::encode(&mut expect, EXPECT.id, Db::default(), &[belief]);
        self.reads.splice(..0, expect);
        self.order.insert(0, Access::Read);
    }

    /// Puts a [`GUARD`] before the commands, if a write follows another command, or with `always` if there is any write. Returns
    /// whether it did.
    pub fn guard(&mut self, always: bool) -> bool {
        if !self
            .order
            .iter()
            .skip(usize::from(!always))
            .any(|access| *access == Access::Write)
        {
            return false;
        }
        let mut guard = Vec::new();
        commands::log::encode(
            &mut guard,
            GUARD.id,
            Db::default(),
            &[&self.count_writes().to_le_bytes(), &self.reads],
        );
        self.writes.to_mut().splice(..0, guard);
        self.order.insert(0, Access::Write);
        true
    }

    /// They are one script or transaction that has halted as [slow](commands::cross::Halt::Slow), and is to run as a [`Trial`](crate::Trial).
    pub fn set_trial(&mut self) {
        self.is_trial = true;
    }

    /// See [`Commands::set_trial`].
    pub fn is_trial(&self) -> bool {
        self.is_trial
    }

    /// What they ask about a running script, if they are a call of [`ASK`].
    pub fn question(&self) -> Option<Question> {
        if base::varint::take(&mut self.as_reads()?) != Ok(ASK.id.0.into()) {
            return None;
        }
        let mut args = Vec::new();
        decode(&mut self.as_reads()?, &mut args).ok()?;
        Question::decode(args[1])
    }

    /// Whether they are a call of [`BARRIER`](commands::messages::BARRIER).
    pub fn is_barrier(&self) -> bool {
        base::varint::take(&mut &self.reads[..]) == Ok(commands::messages::BARRIER.id.0.into())
    }

    /// Whether they commit a transaction that is or may be decided.
    pub fn commits(&self) -> bool {
        let first = base::varint::take(&mut &self.writes[..]);
        [&protocol::COMMIT, &RUN]
            .iter()
            .any(|it| first == Ok(it.id.0.into()))
    }

    /// Whether this is one call that waits until a key has something for it.
    pub fn waits(&self) -> bool {
        self.waits && self.len() == 1
    }

    /// Whether any of them may give a key what somebody waits for.
    pub fn may_serve(&self) -> bool {
        self.may_serve && self.has_writes()
    }

    /// Whether [`Commands::no_op_replies`] may return any.
    #[inline]
    pub fn may_be_no_ops(&self) -> bool {
        self.ends_with_no_op && self.reads.is_empty() && !self.has_logged_reads
    }

    /// Their replies, if all are [no-ops](commands::no_op) in that state.
    pub fn no_op_replies(
        &self,
        state: &ShardState,
        reading: &mut Reading,
    ) -> Option<Vec<Reply<'static>>> {
        let before = Lookups::of_thread();
        let (mut writes, mut args, mut replies) = (&self.writes[..], Vec::new(), Vec::new());
        while self.may_be_no_ops()
            && let Ok((command, db)) = decode(&mut writes, &mut args)
        {
            replies.push(match command.id == GUARD.id {
                true => Reply::Ok,
                false => commands::no_op::reply(state, (command, db, &args), reading)?,
            });
        }
        (state.metrics).note_lookups(Lookups::of_thread().since(before));
        self.may_be_no_ops().then_some(replies)
    }

    /// The writes among them, each with its database and its arguments, the name among them.
    pub fn for_each_write(&self, mut visit: impl FnMut(&'static Command, Db, &[&[u8]])) {
        let (mut bytes, mut args): (&[u8], _) = (&self.writes, Vec::new());
        while !bytes.is_empty() {
            let (command, db) = decode(&mut bytes, &mut args).expect("it was encoded here");
            if command.handler.is_write() {
                visit(command, db, &args);
            }
        }
    }

    /// All of them in their order, as [`Commands::for_each_write`] shows the writes.
    pub fn for_each(&self, mut visit: impl FnMut(&'static Command, Db, &[&[u8]])) {
        let (mut writes, mut reads, mut args) = (&self.writes[..], &self.reads[..], Vec::new());
        for access in &self.order {
            let bytes = match access {
                Access::Write => &mut writes,
                Access::Read => &mut reads,
            };
            let (command, db) = decode(bytes, &mut args).expect("it was encoded here");
            visit(command, db, &args);
        }
    }

    /// The only command, its database and its arguments, the name among them.
    ///
    /// # Panics
    /// If there is none.
    pub fn call(&self) -> (&'static Command, Db, Vec<&[u8]>) {
        let mut bytes: &[u8] = if self.has_writes() {
            &self.writes
        } else {
            &self.reads
        };
        let mut args = Vec::new();
        let (command, db) = decode(&mut bytes, &mut args).expect("there is a command");
        (command, db, args)
    }

    /// One call that does what it can at once, and does not wait.
    pub fn at_once(command: &Command, db: Db, args: &[&[u8]]) -> Commands {
        let mut commands = Commands::default();
        commands.push_at_once(command, db, args);
        commands
    }

    /// The same as an attempt of this blocking command.
    pub fn attempt(&self, command: &Command, db: Db, args: &[&[u8]]) -> Commands {
        let mut commands = Commands::at_once(command, db, args);
        commands.confirmed = self.confirmed;
        commands
    }

    /// With an id, all replicas keep the replies for the node that forwards the commands. That node no longer needs the replies
    /// to its requests below this id. Needs format 4.
    pub fn keep_replies(&mut self, confirmed: Option<u64>) {
        self.confirmed = confirmed;
    }

    /// See [`Commands::keep_replies`].
    pub fn confirmed(&self) -> Option<u64> {
        self.confirmed
    }

    /// Their claim to the last space of a full log. `keyspace` is the leader's.
    pub fn priority(&self, keyspace: &ShardState) -> Priority {
        if self.grows {
            return Priority::Data;
        }
        let mut releases_locks = true;
        self.for_each_write(|command, _, args| {
            // Coordinators also release what a full disk has refused to lock, as often as their clients retry.
            let is_held = |id| keyspace.locks.holder(id).is_some();
            releases_locks &= [protocol::RESOLVE.id, SEAL.id].contains(&command.id)
                || [protocol::COMMIT.id, protocol::RELEASE.id, RUN.id].contains(&command.id)
                    && protocol::ids(args[1]).next().is_some_and(is_held);
        });
        match releases_locks {
            true => Priority::Recovery,
            false => Priority::Freeing,
        }
    }

    /// The reads, except TOUCH, do not count as uses of their keys. Nodes of format 1 cannot decode such a request.
    pub fn set_no_touch(&mut self) {
        self.no_touch = true;
    }

    /// Ties the commands to their client's connection.
    pub fn set_hang_up(&mut self, hang_up: &HangUp) {
        self.hang_up = Some(hang_up.clone());
    }

    /// See [`Commands::set_hang_up`].
    pub fn hang_up(&self) -> Option<&HangUp> {
        self.hang_up.as_ref()
    }

    /// Says what their client wants to learn about them.
    pub fn set_caller(&mut self, caller: &Caller) {
        self.caller.clone_from(caller);
    }

    /// What their client wants to learn about them.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Whether their client has closed its connection.
    pub fn is_abandoned(&self) -> bool {
        self.hang_up.as_ref().is_some_and(HangUp::is_set)
    }

    /// How long a node without a majority waits for an outcome, if the commands [outlast an outage](Commands::outlast_outage).
    pub const OUTAGE: std::time::Duration = std::time::Duration::from_secs(30);

    /// Whether a client still waits for the reply to a pop. Call [`Commands::find_pops`] first.
    pub fn outlast_outage(&self) -> bool {
        let is_awaited = self
            .hang_up()
            .is_some_and(|it| !it.is_set() && !it.is_withdrawn());
        is_awaited && !self.caller.rediscovers && (self.waits || self.pops != Some(false))
    }

    /// Notes once whether one of the writes [may pop](commands::pops). `stored` answers that for a stored script.
    pub fn find_pops(&mut self, stored: impl Fn(&[u8]) -> Option<bool>) {
        if self.pops.is_none() {
            let mut pops = false;
            self.for_each_write(|command, _, args| {
                pops = pops
                    || command.id == protocol::DECIDE.id
                    || commands::pops::may_pop(command, args, |name| stored(name) == Some(true));
            });
            self.pops = Some(pops);
        }
    }

    /// Lets this node's replica answer even as a follower, unless a command writes, blocks or watches.
    pub fn allow_stale(&mut self) {
        self.stale = !self.has_writes() && !self.waits;
        let it = &mut **self;
        let (mut reads, mut args) = (&it.reads[..], Vec::new());
        while it.stale
            && let Ok((command, _)) = decode(&mut reads, &mut args)
        {
            it.stale = command.id != commands::transaction::WATCH.id;
        }
    }

    /// The sum of [`growth::predict`] over the writes.
    pub fn growth_bytes(&self, keyspace: &Keyspace) -> usize {
        let mut bytes = 0;
        if self.amplifies {
            self.for_each_write(|command, db, args| {
                match estimate(keyspace, (command, db, args), growth::predict) {
                    // It will be refused.
                    usize::MAX => {}
                    more => bytes += more,
                }
            });
        }
        bytes
    }

    /// The sum of [`returned::predict`] over the writes.
    #[inline]
    pub fn reply_bytes(&self, keyspace: &Keyspace) -> usize {
        let mut bytes = 0;
        if self.amplifies {
            self.for_each_write(|command, db, args| {
                bytes += estimate(keyspace, (command, db, args), returned::predict);
            });
        }
        bytes
    }

    /// Whether any of them writes.
    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Their log encoding, if none of them writes.
    pub fn as_reads(&self) -> Option<&[u8]> {
        (!self.has_writes()).then_some(&self.reads)
    }

    /// The number of commands.
    pub fn len(&self) -> usize {
        self.order.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// The bytes that the commands take up.
    pub fn size_bytes(&self) -> usize {
        self.writes.len() + self.reads.len()
    }

    /// A copy that suffices to compute the replies while the writes are applied from a log entry.
    pub(crate) fn without_writes(&self) -> Commands {
        Commands::of(Fields {
            hang_up: self.hang_up.clone(),
            caller: self.caller.clone(),
            cold: None,
            writes: Writes::default(),
            reads: self.reads.clone(),
            order: self.order.clone(),
            ..**self
        })
    }

    /// A copy that suffices to mark the writes as their client's while they are applied; `None` if it does not want that.
    pub fn only_marks(&self) -> Option<Commands> {
        let marks_writes = Some(self.caller.marks_writes?);
        Some(Commands::of(Fields {
            order: vec![Access::Write; self.count_writes() as usize],
            caller: Caller {
                marks_writes,
                ..Caller::default()
            },
            ..Fields::EMPTY
        }))
    }

    /// A copy with the same connection.
    pub fn copy_of_call(&self) -> Commands {
        let mut copy = self.without_writes();
        copy.writes = self.writes.clone();
        copy
    }

    /// How many of them are in the log.
    pub(crate) fn count_writes(&self) -> u32 {
        let writes = self.order.iter().filter(|access| **access == Access::Write);
        writes.count() as u32
    }

    /// Forgets the commands and keeps their memory, up to a bound.
    pub fn clear(&mut self) {
        const KEPT_BYTES: usize = 64 << 10;
        let it = &mut **self;
        if let Writes::Shared(_) = it.writes {
            it.writes = Writes::default();
        }
        for buffer in [it.writes.to_mut(), &mut it.reads] {
            buffer.clear();
            buffer.shrink_to(KEPT_BYTES);
        }
        it.grows = false;
        it.amplifies = false;
        it.order.clear();
        it.order.shrink_to(KEPT_BYTES);
        (it.waits, it.is_at_once, it.is_trial) = (false, false, false);
        (it.may_serve, it.ends_with_no_op, it.has_logged_reads) = (false, false, false);
        (it.pops, it.no_touch) = (None, false);
        it.stale = false;
        it.confirmed = None;
        it.confirmation = Confirmation::Own;
        it.hang_up = None;
        it.cold = None;
        it.caller = Caller::default();
    }
}

fn may_wait(command: &Command, args: &[&[u8]]) -> bool {
    command.spec.flags.contains(Flags::BLOCKING) && Wait::of(command, args).is_some()
}
