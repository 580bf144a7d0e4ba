//! The state of MULTI and WATCH.
//!
//! Data commands are queued in their log encoding ([`engine::transaction`]), each with the database that the SELECTs before
//! it chose; the shard runs all or none. The front end runs its own commands once the shard has answered, so a transaction that
//! did not run leaves the connection unchanged.
//!
//! WATCH records the version of each key, and EXEC carries these along. No shard knows of a watcher, so a lost connection
//! leaves nothing behind. A WATCH that only MULTI and queued commands separate from the EXEC in its batch needs no versions:
//! its reply leaves with that of EXEC, so both take effect at the same moment.

use std::borrow::Cow;

use base::Db;
use engine::messages::{Published, QUEUED};
use engine::searching::SEARCH_HERE;
use engine::transaction::Watched;
use engine::{Command, Reply, Role, Spec};

use crate::acl::Access;
use crate::batch::{COMMAND_BYTES, size_bytes};
use crate::refusals::text;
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
    /// The position among all queued commands.
    pub position: usize,
    /// The command or subcommand.
    pub spec: &'static Spec,
    /// The arguments, starting with the name.
    pub args: Vec<Vec<u8>>,
    /// The call is a PUBLISH that is logged with the transaction, and has an entry among the shard's replies.
    pub(crate) is_logged: bool,
    /// For an `FT` command that was handled before `EXEC`: its reply, or the search as it is registered at the shards.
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
    /// The transaction has a SUBSCRIBE or PSUBSCRIBE. That takes effect after the commit, so a PUBLISH queued behind it must run after the
    /// commit too, and is not logged with the transaction.
    subscribes: bool,
    /// The database at the end of the queue.
    pub(crate) db: Db,
    pub(crate) aborted: bool,
}

impl Transaction {
    pub(crate) fn new(db: Db) -> Box<Transaction> {
        Box::new(Transaction {
            commands: Vec::with_capacity(USUAL_BYTES),
            calls: Vec::new(),
            len: 0,
            call_bytes: 0,
            messages: 0,
            subscribes: false,
            db,
            aborted: false,
        })
    }

    pub(crate) fn queue(
        &mut self,
        command: &'static Command,
        args: &[&[u8]],
    ) -> Result<(), Reply<'static>> {
        self.reserve(args)?;
        if !self.aborted {
            engine::log::encode(&mut self.commands, command.id, self.db, &args[1..]);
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
        while let Ok((command, _)) = engine::log::decode(&mut queued, &mut args) {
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
        while let Ok((command, _)) = engine::log::decode(&mut queued, &mut args) {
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
        while let Ok((command, db)) = engine::log::decode(&mut queued, &mut args) {
            access.check(command.spec.check(&args)?, &args)?;
            match access.guard(command) {
                Some((guard, permissions)) => {
                    let args = [&[permissions.as_slice()], &*args].concat();
                    engine::log::encode(&mut guarded, guard.id, db, &args);
                }
                None => engine::log::encode(&mut guarded, command.id, db, &args[1..]),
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

    /// Inserts the logged Pub/Sub messages, and a placeholder command for each search, at their positions among the encoded `commands`.
    /// `tag` tells the receiving nodes where to report their subscriber counts.
    pub(crate) fn with_places(&self, mut commands: &[u8], tag: &[u8]) -> Vec<u8> {
        let (mut all, mut position, mut args) = (Vec::new(), 0, Vec::new());
        for call in &self.calls {
            let start = commands;
            for _ in position..call.position {
                engine::log::decode(&mut commands, &mut args).expect("it was encoded here");
            }
            all.extend_from_slice(&start[..start.len() - commands.len()]);
            position = call.position + 1;
            if call.is_logged {
                let batch = call.message().alone();
                engine::log::encode(&mut all, QUEUED.id, Db::default(), &[tag, &batch]);
            } else if call.has_place() {
                let id = match &call.prepared {
                    Some(Prepared::Waiting(waiting)) => waiting.id,
                    _ => 0,
                };
                engine::log::encode(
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
    /// Whether the shard's replies include one for this call.
    pub fn has_place(&self) -> bool {
        self.is_logged || self.spec.role == Role::SearchIndex
    }

    /// The message of a call that [is logged](LocalCall::is_logged).
    fn message(&self) -> Published<'_> {
        // SPUBLISH declares its channel like a key, which is what tells it from PUBLISH.
        Published::new(!self.spec.keys.is_empty(), &self.args[1], &self.args[2])
    }
}

/// The watched keys.
#[derive(Default)]
pub(crate) struct Watch {
    pub(crate) keys: Watched,
    pending: Vec<PendingWatch>,
    /// The number and the total size of the keys in `pending`.
    pending_size: (usize, usize),
}

/// A WATCH that waits for the versions of its keys.
struct PendingWatch {
    /// The position among the commands of its batch.
    position: usize,
    /// The size of its encoding in the batch.
    bytes: usize,
    db: Db,
    keys: Vec<Vec<u8>>,
}

impl Watch {
    /// Whether a WATCH is in the batch.
    #[inline]
    pub(crate) fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Checks a WATCH against the limits.
    pub(crate) fn check(&self, args: &[&[u8]]) -> Result<(), Reply<'static>> {
        let (keys, (count, bytes)) = (&args[1..], self.pending_size);
        if self.keys.len() + count + keys.len() > WATCHED_MAX
            || self.keys.size_bytes() + bytes + size_bytes(keys) > WATCHED_BYTES_MAX
        {
            return Err(WATCHED_FULL);
        }
        Ok(())
    }

    /// Whether the pending WATCH calls are the last commands of a batch that has so many.
    pub(crate) fn ends_batch(&self, commands: usize) -> bool {
        (self.pending.first()).is_none_or(|it| it.position + self.pending.len() == commands)
    }

    /// The sizes of the pending WATCH calls in their batch, from the last to the first.
    pub(crate) fn pending_bytes(&self) -> impl Iterator<Item = usize> {
        self.pending.iter().rev().map(|it| it.bytes)
    }

    /// Records a WATCH of these keys, with its position and its size in the batch.
    pub(crate) fn begin(&mut self, (position, bytes): (usize, usize), db: Db, keys: &[&[u8]]) {
        self.pending_size.0 += keys.len();
        self.pending_size.1 += size_bytes(keys);
        self.pending.push(PendingWatch {
            position,
            bytes,
            db,
            keys: keys.iter().map(|key| key.to_vec()).collect(),
        });
    }

    /// Takes the keys' versions from the batch's replies to the pending WATCH calls, and replaces each such reply with `OK` for the client.
    /// If `is_paused` is set, the batch has more replies to come, so the WATCH calls without one stay pending.
    #[cold]
    pub(crate) fn add(&mut self, replies: &mut [Reply<'static>], is_paused: bool) {
        for mut pending in std::mem::take(&mut self.pending) {
            let Some(reply) = replies.get_mut(pending.position) else {
                pending.position -= replies.len();
                self.pending.extend(is_paused.then_some(pending));
                continue;
            };
            if self.keys.push(pending.db, &pending.keys, reply) {
                *reply = Reply::Ok;
            } else if !reply.is_error() {
                *reply = text("ERR the shard did not return the versions of the keys");
            }
        }
        // Reset this even if some calls stay pending: the size is only read while a batch is being built.
        self.pending_size = (0, 0);
    }
}
