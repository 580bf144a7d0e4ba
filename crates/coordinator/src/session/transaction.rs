//! The state of MULTI and WATCH.
//!
//! Data commands are queued in their log encoding ([`commands::transaction`]), each with the database that the SELECTs before
//! it chose; the shard runs all or none. The front end runs its own commands once the shard has answered, so a transaction that
//! did not run leaves the connection unchanged.
//!
//! WATCH records the version of each key, and EXEC carries these along. No shard knows of a watcher, so a lost connection
//! leaves nothing behind.

use std::borrow::Cow;

use base::{Db, ShardId, SlotMap};
use commands::messages::{Published, QUEUED};
use commands::searching::SEARCH_HERE;
use commands::transaction::Watched;
use commands::{Command, Reply, Role, Spec};

use crate::acl::Access;
use crate::format1;
use crate::refusals::text;
use crate::round::{COMMAND_BYTES, size_bytes};
use crate::searching::Prepared;

const QUEUED_MAX: usize = 1 << 20;
/// The initial capacity of a queue.
const USUAL_BYTES: usize = 256;
const WATCHED_MAX: usize = 1 << 16;
const WATCHED_BYTES_MAX: usize = 64 << 20;

const QUEUE_FULL: Reply<'static> =
    text("ERR the transaction is larger than 513 MiB or 1048576 commands; split it up");
const WATCHED_FULL: Reply<'static> =
    text("ERR too many watched keys: the limit is 65536 keys or 64 MiB");

/// A queued command that the front end runs itself.
pub struct LocalCall {
    /// Its position among all queued commands.
    pub position: usize,
    /// The command or subcommand.
    pub spec: &'static Spec,
    /// Its arguments, starting with the name.
    pub args: Vec<Vec<u8>>,
    /// It is a message that goes into the log with the transaction, and has a place among the replies of the shard.
    pub(crate) is_logged: bool,
    /// What a command of the query engine has done before `EXEC`.
    pub prepared: Option<Prepared>,
}

/// The commands queued since MULTI.
pub(crate) struct Transaction {
    commands: Vec<u8>,
    pub(crate) calls: Vec<LocalCall>,
    pub(crate) len: usize,
    call_bytes: usize,
    /// How many of the calls are [logged](LocalCall::is_logged).
    pub(crate) messages: usize,
    /// A subscription begins after the commit, so the messages behind it must come later still.
    subscribes: bool,
    /// The database at the end of the queue.
    pub(crate) db: Db,
    /// `None` until a command names a key.
    pub(crate) shard: Option<ShardId>,
    pub(crate) aborted: bool,
}

impl Transaction {
    pub(crate) fn new(db: Db, watch: &Watch) -> Box<Transaction> {
        Box::new(Transaction {
            commands: Vec::with_capacity(USUAL_BYTES),
            calls: Vec::new(),
            len: 0,
            call_bytes: 0,
            messages: 0,
            subscribes: false,
            db,
            shard: watch.shard,
            aborted: false,
        })
    }

    pub(crate) fn queue(
        &mut self,
        command: &'static Command,
        args: &[&[u8]],
        confining: Option<&SlotMap>,
    ) -> Result<(), Reply<'static>> {
        let shard = match confining {
            Some(slots) => format1::shard_of_transaction(self.shard, command, args, slots)?,
            None => self.shard,
        };
        self.reserve(args)?;
        self.shard = shard;
        if !self.aborted {
            commands::log::encode(&mut self.commands, command.id, self.db, &args[1..]);
        }
        Ok(())
    }

    pub(crate) fn queue_local(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        logs_messages: bool,
    ) -> Result<(), Reply<'static>> {
        let position = self.len;
        self.reserve(args)?;
        self.call_bytes += size_bytes(args);
        self.subscribes |= matches!(spec.role, Role::Subscribe | Role::SubscribePatterns);
        let is_logged = logs_messages && spec.role == Role::Publish && !self.subscribes;
        self.messages += usize::from(is_logged);
        let args = args.iter().map(|arg| arg.to_vec()).collect();
        self.calls.push(LocalCall {
            position,
            spec,
            args,
            is_logged,
            prepared: None,
        });
        Ok(())
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.commands.len() + self.call_bytes
    }

    pub(crate) fn any(&self, test: impl Fn(&Spec, &[&[u8]]) -> bool) -> bool {
        let (mut queued, mut args) = (&self.commands[..], Vec::new());
        while let Ok((command, _)) = commands::log::decode(&mut queued, &mut args) {
            if command
                .spec
                .check(&args)
                .is_ok_and(|spec| test(spec, &args))
            {
                return true;
            }
        }
        self.calls.iter().any(|call| {
            let args: Vec<&[u8]> = call.args.iter().map(Vec::as_slice).collect();
            test(call.spec, &args)
        })
    }

    /// Visits the keys of the data commands.
    pub(crate) fn for_each_key(&self, mut visit: impl FnMut(&[u8])) {
        let (mut queued, mut args) = (&self.commands[..], Vec::new());
        while let Ok((command, _)) = commands::log::decode(&mut queued, &mut args) {
            (command.spec.key_positions(&args)).for_each(|key| visit(args[key]));
            args.clear();
        }
    }

    fn reserve(&mut self, args: &[&[u8]]) -> Result<(), Reply<'static>> {
        if self.len >= QUEUED_MAX || self.size_bytes() + size_bytes(args) > COMMAND_BYTES {
            return Err(QUEUE_FULL);
        }
        self.len += 1;
        Ok(())
    }

    /// The encoded data commands. Permissions are checked again because they may have changed since the commands were queued.
    pub(crate) fn authorized(&self, access: &mut Access) -> Result<Cow<'_, [u8]>, Reply<'static>> {
        if access.is_unrestricted() {
            return Ok(Cow::Borrowed(&self.commands));
        }
        for call in &self.calls {
            let args: Vec<&[u8]> = call.args.iter().map(Vec::as_slice).collect();
            access.check(call.spec, &args)?;
        }
        let (mut queued, mut args) = (&self.commands[..], Vec::new());
        let mut guarded = Vec::with_capacity(queued.len());
        while let Ok((command, db)) = commands::log::decode(&mut queued, &mut args) {
            access.check(command.spec.check(&args)?, &args)?;
            match access.guard(command) {
                Some((guard, permissions)) => {
                    let args = [&[permissions.as_slice()], &*args].concat();
                    commands::log::encode(&mut guarded, guard.id, db, &args);
                }
                None => commands::log::encode(&mut guarded, command.id, db, &args[1..]),
            }
        }
        Ok(Cow::Owned(guarded))
    }

    /// The logged messages, each with its position among the replies of the shard.
    pub(crate) fn logged(&self) -> impl Iterator<Item = (Option<usize>, Published<'_>)> {
        let mut local = 0;
        self.calls.iter().filter_map(move |call| {
            local += usize::from(!call.has_place());
            call.is_logged
                .then(|| (Some(call.position - local), call.message()))
        })
    }

    /// Puts the logged messages and the searches in their places among these.
    pub(crate) fn with_places(&self, mut commands: &[u8], tag: &[u8]) -> Vec<u8> {
        let (mut all, mut position, mut args) = (Vec::new(), 0, Vec::new());
        for call in &self.calls {
            let start = commands;
            for _ in position..call.position {
                commands::log::decode(&mut commands, &mut args).expect("it was encoded here");
            }
            all.extend_from_slice(&start[..start.len() - commands.len()]);
            position = call.position + 1;
            if call.is_logged {
                let batch = call.message().alone();
                commands::log::encode(&mut all, QUEUED.id, Db::default(), &[tag, &batch]);
            } else if call.has_place() {
                let id = match &call.prepared {
                    Some(Prepared::Waiting(waiting)) => waiting.id,
                    _ => 0,
                };
                commands::log::encode(
                    &mut all,
                    SEARCH_HERE.id,
                    Db::default(),
                    &[&id.to_le_bytes()],
                );
            }
        }
        all.extend_from_slice(commands);
        all
    }
}

impl LocalCall {
    /// Whether the replies of the shard have one for it.
    pub fn has_place(&self) -> bool {
        self.is_logged || self.spec.role == Role::SearchIndex
    }

    /// The message of a call that [is logged](LocalCall::is_logged).
    fn message(&self) -> Published<'_> {
        // A shard channel is declared like a key.
        Published::new(!self.spec.keys.is_empty(), &self.args[1], &self.args[2])
    }
}

/// The watched keys.
#[derive(Default)]
pub(crate) struct Watch {
    pub(crate) keys: Watched,
    shard: Option<ShardId>,
    pending: Vec<PendingWatch>,
    /// The number and the size of their keys.
    pending_size: (usize, usize),
}

/// A WATCH that waits for the versions of its keys.
struct PendingWatch {
    /// Among the commands of its batch.
    position: usize,
    db: Db,
    shard: ShardId,
    keys: Vec<Vec<u8>>,
}

impl Watch {
    /// Whether a WATCH is in the batch.
    #[inline]
    pub(crate) fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns the shard to ask for the versions.
    pub(crate) fn check(
        &self,
        args: &[&[u8]],
        confining: Option<&SlotMap>,
    ) -> Result<ShardId, Reply<'static>> {
        let shard = match confining {
            Some(slots) => format1::shard_of_watch(self.shard, args, slots)?,
            None => ShardId(0),
        };
        let (keys, (count, bytes)) = (&args[1..], self.pending_size);
        if self.keys.len() + count + keys.len() > WATCHED_MAX
            || self.keys.size_bytes() + bytes + size_bytes(keys) > WATCHED_BYTES_MAX
        {
            return Err(WATCHED_FULL);
        }
        Ok(shard)
    }

    /// A WATCH of these keys has that position in the batch.
    pub(crate) fn begin(&mut self, position: usize, shard: ShardId, db: Db, keys: &[&[u8]]) {
        self.pending_size.0 += keys.len();
        self.pending_size.1 += size_bytes(keys);
        self.pending.push(PendingWatch {
            position,
            db,
            shard,
            keys: keys.iter().map(|key| key.to_vec()).collect(),
        });
    }

    /// Records the versions in the replies to a batch, and replaces them with the client's. If it `is_paused`, the others come later.
    #[cold]
    pub(crate) fn add(&mut self, replies: &mut [Reply<'static>], is_paused: bool) {
        for mut pending in std::mem::take(&mut self.pending) {
            let Some(reply) = replies.get_mut(pending.position) else {
                pending.position -= replies.len();
                self.pending.extend(is_paused.then_some(pending));
                continue;
            };
            if self.keys.push(pending.db, &pending.keys, reply) {
                self.shard = Some(pending.shard);
                *reply = Reply::Ok;
            } else if !reply.is_error() {
                *reply = text("ERR the shard did not return the versions of the keys");
            }
        }
        // It is read only while a batch is filled.
        self.pending_size = (0, 0);
    }
}
