//! The requests that a session sends to a shard, and their responses.

mod encoding;
mod writes;

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use base::layout::OrZero;
use base::{Db, NodeId};
use bytes::Bytes;
use engine::blocking::{Wait, may_serve};
use engine::cross::commit::{RUN, SEAL};
use engine::cross::{EXPECT, GUARD, protocol};
use engine::log::{decode, decode_logged};
use engine::messages::{PUBLISH, QUEUED, RELAY};
use engine::no_op::Reading;
use engine::watch::{ASK, Question};
use engine::{Command, Flags, Reply, ScriptObserver, growth, pinned, returned};
use keyspace::{Keyspace, Lookups, ShardState, tier};

pub use self::encoding::CommandsError;
use self::writes::Writes;
use crate::{Confirmation, Priority};

/// Identifies a request. The driver chooses it, and uses it to find the waiting session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket(pub u64);

impl Ticket {
    /// The ticket of a placeholder for a request that is already answered. Its response is dropped.
    pub const ANSWERED: Ticket = Ticket(u64::MAX);
}

/// Commands of one session that take effect in their order, together with its [`Ticket`].
#[derive(Debug)]
pub struct Request {
    /// Identifies the request in its [`Response`].
    pub ticket: Ticket,
    /// The commands to run.
    pub commands: Commands,
}

/// The outcome of a [`Request`].
#[derive(Debug)]
pub struct Response {
    /// The ticket of the request.
    pub ticket: Ticket,
    /// One reply for each command, in order, or the reason why there are none.
    ///
    /// A read-only request gets fewer replies if they exceed [`Response::LIMIT_BYTES`]. Before format 3 that also holds for a request with
    /// writes, although all its writes took effect. If the leader has answered a read [before a majority confirmed its
    /// leadership](Confirmation::Later), its term precedes the replies.
    pub outcome: Result<Vec<Reply<'static>>, Refusal>,
    /// The request's commands, returned so that those that the shard did not run can be sent again, and so that their memory can be reused.
    /// They are cleared after any refusal except [`Refusal::NotLeader`] and [`Refusal::DiskFull`].
    pub commands: Commands,
}

impl Response {
    /// Once the replies to one request reach this size, the reads after its last write do not run. All replies are in memory at the same
    /// time.
    pub const LIMIT_BYTES: usize = 256 << 20;
}

/// Why a request got no replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This replica does not lead the shard. It is certain that the request had no effect.
    NotLeader {
        /// The leader's node, if this replica knows it.
        leader: Option<NodeId>,
    },
    /// The disk is full, so the request could not be logged. It had no effect.
    DiskFull,
    /// The shard is overloaded. The request had no effect.
    Busy,
    /// A script has run for longer than `busy-reply-threshold`. The request had no effect.
    ScriptBusy,
    /// No leader could be reached in time, or the node is stopping and has ended a long script. The request had no effect.
    Unreachable,
    /// The leader was lost after it had accepted the request. The request may have taken effect, may do so later, or may never do so.
    Uncertain,
    /// The leader is not in the term that the request [requires](Confirmation::Of). The request had no effect.
    OtherTerm,
}

// When the outcome of a forwarded request is encoded, tag 0 means that it has replies, so refusals start at 1. Tag 6 needs format 3, and
// tag 7 format 5.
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
    /// Records that the client has closed its connection.
    pub fn set(&self) {
        self.0.fetch_or(1, Ordering::Relaxed);
    }

    /// Records that the client has closed its connection after waiting for a reply, so it may have sent its request again.
    pub fn give_up(&self) {
        self.0.fetch_or(2, Ordering::Relaxed);
    }

    /// Records that the client's input has ended after it had waited a while for a reply. Unlike after `give_up`, the client may have only
    /// half-closed its connection, and may still read replies.
    pub fn set_late(&self) {
        self.0.fetch_or(8, Ordering::Relaxed);
    }

    /// Whether [`HangUp::set_late`] was called.
    pub fn is_late(&self) -> bool {
        self.0.load(Ordering::Relaxed) & 8 != 0
    }

    /// Sets whether the server is cancelling the client's blocking command, which must then pop nothing. Meanwhile the client counts as
    /// having given up.
    pub fn set_withdrawn(&self, is_withdrawn: bool) {
        match is_withdrawn {
            true => self.0.fetch_or(4, Ordering::Relaxed),
            false => self.0.fetch_and(!4, Ordering::Relaxed),
        };
    }

    /// Whether the server is [cancelling](HangUp::set_withdrawn) the client's blocking command.
    pub fn is_withdrawn(&self) -> bool {
        self.0.load(Ordering::Relaxed) & 4 != 0
    }

    /// Whether the client has closed its connection, or its blocking command is being cancelled.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed) != 0
    }

    /// Whether the client has [given up](HangUp::give_up) on its request.
    pub fn has_given_up(&self) -> bool {
        self.0.load(Ordering::Relaxed) & (2 | 4) != 0
    }
}

/// The properties of a client that affect how its commands are run and observed.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// Receives the commands that the client's scripts call.
    pub scripts: Option<ScriptObserver>,
    /// The client's id, if the notifications of its writes must be marked with it (`CLIENT TRACKING NOLOOP`).
    pub marks_writes: Option<u64>,
    /// Whether the client tracks the keys that its scripts read.
    pub tracks: bool,
    /// Whether some client runs `MONITOR`, and so must see the calls of this client's scripts.
    pub shows_calls: bool,
    /// Set by [`Commands::decode`] if one of the commands may run a script.
    pub may_run_scripts: bool,
    /// Whether the client has found this node by Sentinel discovery. If this node is partitioned away, the client must soon be sent to
    /// another one.
    pub rediscovers: bool,
}

/// A sequence of commands from one session.
///
/// If some of them write, the reads run when the entry with the writes is applied. Each read runs at its position in the sequence, and so
/// sees the writes before it.
#[derive(Debug, Default)]
pub struct Commands(Option<Box<Fields>>);

/// The content of [`Commands`]. It is boxed, because a request is moved about twenty times before it is answered.
#[derive(Debug)]
pub struct Fields {
    /// The writes in their log encoding, together with the [logged reads](Commands::log_reads): reads that go into the log because a write
    /// follows them.
    pub(crate) writes: Writes,
    /// The other reads, in the same encoding; they never reach the log.
    pub(crate) reads: Vec<u8>,
    /// For each command, whether it is in `writes` or in `reads`.
    pub(crate) order: Vec<Access>,
    /// Whether one of the commands is a blocking command that may wait for data.
    waits: bool,
    /// A blocking command was added with [`Commands::push_at_once`].
    is_at_once: bool,
    /// Whether the commands must run as a trial: on the leader, before they are logged.
    is_trial: bool,
    /// Whether a write may make the data grow.
    grows: bool,
    /// Whether some command has a rule that predicts how much data it adds ([`Commands::growth_bytes`]), or how large its reply is
    /// ([`Commands::reply_bytes`]).
    amplifies: bool,
    /// Whether some command may add data that a blocked client waits for.
    may_serve: bool,
    /// Whether the last command may be a [no-op](engine::no_op): a write that changes nothing, such as a pop from an absent key.
    ends_with_no_op: bool,
    /// Whether `writes` includes logged reads.
    has_logged_reads: bool,
    /// Whether one of the writes may pop data; `None` until [`Commands::find_pops`] is called.
    pops: Option<bool>,
    /// Whether the reads, except `TOUCH`, leave the access times of their keys unchanged.
    pub(crate) no_touch: bool,
    /// Whether a follower may answer from its own, possibly stale, state.
    pub(crate) stale: bool,
    /// Set if all replicas must keep the replies for the node that forwards the commands. That node no longer needs the replies to its
    /// requests below this id.
    pub(crate) confirmed: Option<u64>,
    /// How these commands get the proof that a majority is still in the leader's term: on their own, or shared with another request.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Write,
    Read,
}

/// Whether the command is a write that may make the data grow. Every transaction counts as one, whatever its commands.
fn may_grow(command: &Command, args: &[&[u8]]) -> bool {
    command.spec.flags.contains(Flags::DENYOOM)
        || protocol::may_grow(command, args)
        || command.id == engine::transaction::EXEC.id
        || command.id == engine::import::IMPORT.id
        || [PUBLISH.id, QUEUED.id, RELAY.id].contains(&command.id)
}

/// Whether a call has a rule that predicts how much data it adds, or how large its reply is.
#[inline]
fn may_amplify(command: &Command, args: &[&[u8]]) -> bool {
    growth::is_predicted(command, args) || returned::is_predicted(command, args)
}

/// The leader's estimate of a size for a call, as `predict` computes it. If `predict` needs values from the disk, the estimate is at least
/// the size of those values.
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
            (Access::Write, it.writes.for_append(args))
        } else {
            (Access::Read, &mut it.reads)
        };
        engine::log::encode(out, command.id, db, &args[1..]);
        it.order.push(access);
        it.waits |= may_wait(command, args);
        it.may_serve |= may_serve(&command.spec);
        // A request can be answered without an entry only if all its commands are no-ops, except for a leading `GUARD`. So a command after
        // the first two is checked only if the one before it may be a no-op.
        it.ends_with_no_op =
            (it.ends_with_no_op || it.order.len() <= 2) && (command.spec.no_op)(args).is_some();
    }

    /// Removes the last command, which is a read and takes `bytes` in its encoding.
    pub fn pop_read(&mut self, bytes: usize) {
        let it = &mut **self;
        assert_eq!(it.order.pop(), Some(Access::Read));
        it.reads.truncate(it.reads.len() - bytes);
    }

    /// Adds a command in its non-blocking form: it returns at once if it finds no data.
    pub fn push_at_once(&mut self, command: &Command, db: Db, args: &[&[u8]]) {
        self.push(command, db, args);
        self.is_at_once |= std::mem::take(&mut self.waits);
    }

    /// Moves the reads that precede a write into the log, so that every replica skips the write if such a read fails. Needs format 5.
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

    /// Frees the encoded writes, and refers to the equal bytes `same` instead.
    pub fn share_writes(&mut self, same: Bytes) {
        self.writes.share(same);
    }

    /// Puts a write without arguments before the commands.
    pub fn prepend(&mut self, command: &Command) {
        let mut write = Vec::new();
        engine::log::encode(&mut write, command.id, Db::default(), &[]);
        self.writes.prepend(write);
        self.order.insert(0, Access::Write);
    }

    /// Puts an [`EXPECT`] before the commands. `belief` encodes the slots that the coordinator thinks the shard owns, and `EXPECT` makes
    /// the shard return the request if that is wrong.
    pub fn expect(&mut self, belief: &[u8]) {
        let mut expect = Vec::new();
        engine::log::encode(&mut expect, EXPECT.id, Db::default(), &[belief]);
        self.reads.splice(..0, expect);
        self.order.insert(0, Access::Read);
    }

    /// Puts a [`GUARD`] before the commands, which keeps the later commands from running once the shard has returned one unrun, as for a
    /// locked key. The guard is added if a write follows another command, or with `always` if there is any write. Returns whether it was
    /// added.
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
        engine::log::encode(
            &mut guard,
            GUARD.id,
            Db::default(),
            &[&self.count_writes().to_le_bytes(), &self.reads],
        );
        self.writes.prepend(guard);
        self.order.insert(0, Access::Write);
        true
    }

    /// Marks the commands to run as a [`Trial`](crate::Trial): on the leader before they are logged, so that they can be killed. They are
    /// one script or transaction that was rolled back in the log for being [too slow](engine::cross::Halt::Slow).
    pub fn set_trial(&mut self) {
        self.is_trial = true;
    }

    /// Whether the commands must run as a [trial](Commands::set_trial).
    pub fn is_trial(&self) -> bool {
        self.is_trial
    }

    /// If the request is a call of the internal command [`ASK`], its question about a running script, such as a request to kill it.
    pub fn question(&self) -> Option<Question> {
        if base::varint::take(&mut self.as_reads()?) != Ok(ASK.id.0.into()) {
            return None;
        }
        let mut args = Vec::new();
        decode(&mut self.as_reads()?, &mut args).ok()?;
        Question::decode(args[1])
    }

    /// Whether the request is a call of [`BARRIER`](engine::messages::BARRIER), which returns the applied index. The caller's node holds
    /// that reply until it has delivered the shard's events up to that index.
    pub fn is_barrier(&self) -> bool {
        base::varint::take(&mut &self.reads[..]) == Ok(engine::messages::BARRIER.id.0.into())
    }

    /// Whether the request commits a cross-shard transaction that is, or may be, already decided.
    pub fn commits(&self) -> bool {
        let first = base::varint::take(&mut &self.writes[..]);
        [&protocol::COMMIT, &RUN]
            .iter()
            .any(|it| first == Ok(it.id.0.into()))
    }

    /// Whether the request is a single blocking command.
    pub fn waits(&self) -> bool {
        self.waits && self.len() == 1
    }

    /// Whether any command may add data that a blocked client waits for.
    pub fn may_serve(&self) -> bool {
        self.may_serve && self.has_writes()
    }

    /// Whether [`Commands::no_op_replies`] may return replies.
    #[inline]
    pub fn may_be_no_ops(&self) -> bool {
        self.ends_with_no_op && self.reads.is_empty() && !self.has_logged_reads
    }

    /// The replies, if all commands are [no-ops](engine::no_op) in that state.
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
                false => engine::no_op::reply(state, (command, db, &args), reading)?,
            });
        }
        (state.metrics).note_lookups(Lookups::of_thread().since(before));
        self.may_be_no_ops().then_some(replies)
    }

    /// Visits each write with its database and its arguments, which include the command's name.
    pub fn for_each_write(&self, mut visit: impl FnMut(&'static Command, Db, &[&[u8]])) {
        let (mut bytes, mut args): (&[u8], _) = (&self.writes, Vec::new());
        while !bytes.is_empty() {
            let (command, db) = decode(&mut bytes, &mut args).expect("it was encoded here");
            if command.handler.is_write() {
                visit(command, db, &args);
            }
        }
    }

    /// Visits all commands in order, with the same arguments as [`Commands::for_each_write`].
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

    /// The only command, with its database and its arguments, which include its name.
    ///
    /// # Panics
    /// If there is no command.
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

    /// A request of one command in its [non-blocking form](Commands::push_at_once).
    pub fn at_once(command: &Command, db: Db, args: &[&[u8]]) -> Commands {
        let mut commands = Commands::default();
        commands.push_at_once(command, db, args);
        commands
    }

    /// A non-blocking attempt on behalf of this blocking request. Its replies are kept by all replicas if those of this request are
    /// ([`Commands::confirmed`]).
    pub fn attempt(&self, command: &Command, db: Db, args: &[&[u8]]) -> Commands {
        let mut commands = Commands::at_once(command, db, args);
        commands.confirmed = self.confirmed;
        commands
    }

    /// With `Some(id)`, all replicas keep the replies for the node that forwards the commands. That node also confirms that it no longer
    /// needs the replies to its requests below `id`. Needs format 4.
    pub fn keep_replies(&mut self, confirmed: Option<u64>) {
        self.confirmed = confirmed;
    }

    /// If all replicas must [keep the replies](Commands::keep_replies): the request id below which the forwarding node no longer needs any.
    pub fn confirmed(&self) -> Option<u64> {
        self.confirmed
    }

    /// The priority of these commands when the log is almost out of space. `keyspace` is the leader's.
    pub fn priority(&self, keyspace: &ShardState) -> Priority {
        if self.grows {
            return Priority::Data;
        }
        let mut releases_locks = true;
        self.for_each_write(|command, _, args| {
            // A command that commits or releases a transaction gets `Priority::Recovery` only if that transaction holds locks here. A
            // coordinator also sends a release after a full disk has refused its request for the locks, and does so on every retry of the
            // client.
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

    /// Keeps the reads, except `TOUCH`, from updating the access times of their keys. Nodes of format 1 cannot decode such a request.
    pub fn set_no_touch(&mut self) {
        self.no_touch = true;
    }

    /// Ties the commands to their client's connection.
    pub fn set_hang_up(&mut self, hang_up: &HangUp) {
        self.hang_up = Some(hang_up.clone());
    }

    /// The state of the client's connection, if it was [set](Commands::set_hang_up).
    pub fn hang_up(&self) -> Option<&HangUp> {
        self.hang_up.as_ref()
    }

    /// Sets the properties of the client that sent the commands.
    pub fn set_caller(&mut self, caller: &Caller) {
        self.caller.clone_from(caller);
    }

    /// The properties of the client that sent the commands.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Whether the client has closed its connection.
    pub fn is_abandoned(&self) -> bool {
        self.hang_up.as_ref().is_some_and(HangUp::is_set)
    }

    /// How long a node without a majority waits for an outcome, if the commands [outlast an outage](Commands::outlast_outage).
    pub const OUTAGE: std::time::Duration = std::time::Duration::from_secs(30);

    /// Whether the request waits for its outcome through an outage, because it may pop data and its client is still connected. Call
    /// [`Commands::find_pops`] first.
    pub fn outlast_outage(&self) -> bool {
        let is_awaited = self
            .hang_up()
            .is_some_and(|it| !it.is_set() && !it.is_withdrawn());
        is_awaited && !self.caller.rediscovers && (self.waits || self.pops != Some(false))
    }

    /// Records whether one of the writes [may pop](engine::pops), unless that is already known. `stored` takes the name of a cached script
    /// or a function, and returns whether it pops.
    pub fn find_pops(&mut self, stored: impl Fn(&[u8]) -> Option<bool>) {
        if self.pops.is_none() {
            let mut pops = false;
            self.for_each_write(|command, _, args| {
                pops = pops
                    || command.id == protocol::DECIDE.id
                    || engine::pops::may_pop(command, args, |name| stored(name) == Some(true));
            });
            self.pops = Some(pops);
        }
    }

    /// Lets this node's replica answer even as a follower, unless a command writes, blocks or is `WATCH`.
    pub fn allow_stale(&mut self) {
        self.stale = !self.has_writes() && !self.waits;
        let it = &mut **self;
        let (mut reads, mut args) = (&it.reads[..], Vec::new());
        while it.stale
            && let Ok((command, _)) = decode(&mut reads, &mut args)
        {
            it.stale = command.id != engine::transaction::WATCH.id;
        }
    }

    /// The bytes of data that the writes are expected to add, by [`growth::predict`].
    pub fn growth_bytes(&self, keyspace: &Keyspace) -> usize {
        let mut bytes = 0;
        if self.amplifies {
            self.for_each_write(|command, db, args| {
                match estimate(keyspace, (command, db, args), growth::predict) {
                    // The command will be refused, so it adds nothing.
                    usize::MAX => {}
                    more => bytes += more,
                }
            });
        }
        bytes
    }

    /// The expected memory of the replies to the writes that return strings or pop several elements, by [`returned::predict`].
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

    /// Whether any command writes.
    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Whether the writes are large, and an entry that holds no other request can take over their buffer instead of copying it.
    pub fn can_become_entry(&self) -> bool {
        matches!(self.writes, Writes::Indented(_))
    }

    /// The encoded commands, if none of them writes.
    pub fn as_reads(&self) -> Option<&[u8]> {
        (!self.has_writes()).then_some(&self.reads)
    }

    /// The number of commands.
    pub fn len(&self) -> usize {
        self.order.len()
    }

    /// Whether there are no commands.
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// The encoded size of the commands.
    pub fn size_bytes(&self) -> usize {
        self.writes.len() + self.reads.len()
    }

    /// A copy without the encoded writes. It suffices to compute the replies when the writes are taken from a log entry.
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

    /// A copy without any encoded commands. It serves only to mark the notifications of the writes with their client's id, as their entry
    /// is applied. `None` if `Caller::marks_writes` is unset.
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

    /// A full copy, tied to the same client connection.
    pub fn copy_of_call(&self) -> Commands {
        let mut copy = self.without_writes();
        copy.writes = self.writes.clone();
        copy
    }

    /// The number of commands that go into the log.
    pub(crate) fn count_writes(&self) -> u32 {
        let writes = self.order.iter().filter(|access| **access == Access::Write);
        writes.count() as u32
    }

    /// Removes all commands, and keeps a bounded amount of their memory for reuse.
    pub fn clear(&mut self) {
        const KEPT_BYTES: usize = 64 << 10;
        let it = &mut **self;
        let clear = |buffer: &mut Vec<u8>| match buffer.capacity() > KEPT_BYTES {
            // Shrinking would copy the discarded content.
            true => *buffer = Vec::with_capacity(KEPT_BYTES),
            false => buffer.clear(),
        };
        match &mut it.writes {
            Writes::Own(bytes) => clear(bytes),
            other => *other = Writes::default(),
        }
        clear(&mut it.reads);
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
