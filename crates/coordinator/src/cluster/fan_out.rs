//! Commands that cluster clients send to every primary, and whose replies they combine. On the ordinary port each node answers for the
//! whole store, so such a client would count every key once per primary.
//!
//! Here, reads cover only the slots that this node answers for. They are built from ordinary commands, so they work whichever nodes lead
//! the shards.

use std::sync::Mutex;
use std::time::Duration;

use base::{ShardId, Slot, lock};
use engine::split::Split;
use engine::{Command, Flags, Reply, Role, by_name, libraries};
use keyspace::Keyspace;
use shard::Commands;

use super::Topology;
use super::scope::{Scan, Scans, Share};
use crate::batch::Pool;
use crate::cross::{TransactionHost, unlocked};
use crate::futures::join_all;
use crate::message::{self, Message};
use crate::refusals::{self, text};
use crate::replicas::Replicas;
use crate::round::{Round, Taken};
use crate::session::Session;

/// The keys of a slot are read in pages that grow from the first size to the last, because most slots have few.
const PAGE_SIZES: [usize; 4] = [16, 256, 4096, 16_384];

const TOO_LARGE: Reply<'static> = text("ERR the reply is too large; ask for less at once");

/// A command that runs on this node's share of the slots.
#[derive(Debug)]
pub struct FanOut {
    kind: Kind,
    args: Vec<Vec<u8>>,
}

#[derive(Debug)]
enum Kind {
    /// `DBSIZE`, `KEYS` or `RANDOMKEY`.
    Shards(&'static Command, Vec<ShardId>),
    /// `SCAN`, with its cursor and the slots that this node now serves.
    Scan(u64, Share),
    /// Lists up to this many keys of the slot, or counts them without a limit.
    Slot(Slot, Option<usize>),
    /// A change of function libraries, which another primary may have made already.
    Libraries,
}

impl FanOut {
    /// `None` if the command runs as on the ordinary port.
    pub(super) fn of(
        command: &'static Command,
        args: &[&[u8]],
        topology: &Topology,
        as_deputy: bool,
    ) -> Option<FanOut> {
        let kind = match command.spec.role {
            _ if !topology.is_up() => return None,
            Role::CountKeys | Role::ListKeys if as_deputy => Kind::Shards(command, Vec::new()),
            Role::CountKeys | Role::ListKeys | Role::PickKey
                if topology.primaries().count() > 1 =>
            {
                Kind::Shards(command, topology.own_shards().into_iter().collect())
            }
            Role::ScanKeys => Kind::Scan(number(args[1])?, topology.share.clone()),
            Role::Libraries if (command.spec.subcommand(args[1])?.flags).contains(Flags::WRITE) => {
                Kind::Libraries
            }
            _ => return None,
        };
        let args = args.iter().map(|arg| arg.to_vec()).collect();
        Some(FanOut { kind, args })
    }

    /// `CLUSTER GETKEYSINSLOT` with a limit, and `CLUSTER COUNTKEYSINSLOT` without one.
    pub fn keys_in_slot(slot: Slot, limit: Option<usize>) -> FanOut {
        FanOut {
            kind: Kind::Slot(slot, limit),
            args: Vec::new(),
        }
    }

    /// Runs the command and returns its reply. As with a batch, a refusal makes the session refuse the rest of its pipeline. `now` is
    /// monotonic.
    pub async fn run<N: Replicas + TransactionHost>(
        self,
        node: &N,
        pool: &Pool,
        session: &mut Session,
        (scans, now): (&Mutex<Scans>, Duration),
    ) -> Reply<'static> {
        let args: Vec<&[u8]> = self.args.iter().map(Vec::as_slice).collect();
        let mut client = Client {
            node,
            pool,
            session,
        };
        let outcome = match self.kind {
            Kind::Shards(command, shards) => client.on_shards(command, &args, shards).await,
            Kind::Scan(cursor, share) => {
                let scans = || lock(scans);
                let mut scan = scans().scan(cursor, share, now);
                if cursor == 0 && client.announce(&scan).await {
                    scan = Scan::of_all(0);
                }
                client.scan(&scan, &args[2..]).await
            }
            Kind::Slot(slot, limit) => client.keys_in_slot(slot, limit).await,
            Kind::Libraries => client.change_libraries(&args).await,
        };
        outcome.unwrap_or_else(|error| error)
    }
}

/// A reply, or an error reply.
type Outcome = Result<Reply<'static>, Reply<'static>>;

/// Runs commands for a connection, one at a time.
struct Client<'c, N> {
    node: &'c N,
    pool: &'c Pool,
    session: &'c mut Session,
}

impl<N: Replicas + TransactionHost> Client<'_, N> {
    async fn on_shards(
        &mut self,
        command: &Command,
        args: &[&[u8]],
        shards: Vec<ShardId>,
    ) -> Outcome {
        let Split::Everywhere(gather) = command.spec.split else {
            unreachable!("the command reads all shards");
        };
        let (node, session) = (self.node, &*self.session);
        let add = |commands: &mut Commands| {
            commands.push_at_once(command, session.db, args);
            commands.set_hang_up(&session.hang_up);
        };
        let requests = shards.into_iter().map(async |shard| {
            if !session.stale {
                return unlocked::read(node, shard, &[], add).await;
            }
            let mut commands = Commands::default();
            add(&mut commands);
            commands.allow_stale();
            node.submit(shard, commands).await.outcome
        });
        let mut replies = Vec::new();
        for outcome in join_all(requests).await {
            let mut outcome = outcome.map_err(|refusal| {
                self.session.fence.raise_for(refusal, 1);
                refusals::reply(refusal)
            })?;
            replies.push((Vec::new(), outcome.pop().ok_or(TOO_LARGE)?));
        }
        Ok(gather.gather(replies, self.node.random()))
    }

    /// Announces a scan to the other nodes. Returns whether one of them knows of a recent scan that began under a different assignment of
    /// slots to primaries. This scan must then cover all slots; see the module `scope`.
    async fn announce(&self, scan: &Scan) -> bool {
        let Some(assignment) = scan.assignment else {
            return false;
        };
        let message = Message::Scan(assignment).encode();
        self.node
            .broadcast(&message)
            .await
            .contains(&message::encode_done(true))
    }

    async fn scan(&mut self, scan: &Scan, options: &[&[u8]]) -> Outcome {
        let (mut position, mut keys) = (scan.scope.seek(scan.start), Vec::new());
        let cursor = loop {
            let Some(from) = position else { break 0 };
            let (next, page) = self.page(from, options).await?;
            let is_wanted =
                |key: &Reply<'_>| slot_of(key).is_some_and(|it| scan.scope.contains(it));
            keys.extend(page.into_iter().filter(is_wanted));
            position = next.and_then(|next| scan.scope.seek(next));
            if let Some(cursor) = position.and_then(|position| scan.cursor(position)) {
                break cursor;
            }
        };
        if cursor == 0 && scan.start > 0 {
            // The scan has ended here. Announce it again, since this node may be down by the time the client starts to scan the next
            // primary.
            self.announce(scan).await;
        }
        let cursor = Reply::Bulk(cursor.to_string().into_bytes().into());
        Ok(Reply::Array(vec![cursor, Reply::Array(keys)]))
    }

    async fn keys_in_slot(&mut self, slot: Slot, limit: Option<usize>) -> Outcome {
        let (mut position, mut count, mut keys) = (Some(Keyspace::cursor_at(slot)), 0, Vec::new());
        let mut pages = 0;
        while let Some(from) = position
            && limit.is_none_or(|limit| count < limit)
        {
            let size = PAGE_SIZES[pages.min(PAGE_SIZES.len() - 1)].to_string();
            let (next, mut page) = self.page(from, &[b"count", size.as_bytes()]).await?;
            page.retain(|key| slot_of(key) == Some(slot));
            (count, pages) = (count + page.len(), pages + 1);
            keys.extend(page.into_iter().take(limit.unwrap_or(0) - keys.len()));
            position = next.filter(|next| Keyspace::slot_of_cursor(*next) == Some(slot));
        }
        Ok(limit.map_or(count.into(), |_| Reply::Array(keys)))
    }

    async fn change_libraries(&mut self, args: &[&[u8]]) -> Outcome {
        let outcome = self.call(args).await;
        if outcome.is_err()
            && let Ok(listed) = self.call(&[b"function", b"list", b"withcode"]).await
            && let Some(reply) = libraries::reply_if_in_effect(args, &listed)
        {
            return Ok(reply);
        }
        outcome
    }

    /// One call of the ordinary SCAN: its next position, unless it has ended, and its keys.
    async fn page(
        &mut self,
        position: u64,
        options: &[&[u8]],
    ) -> Result<(Option<u64>, Vec<Reply<'static>>), Reply<'static>> {
        let position = position.to_string();
        let args = [&[b"scan", position.as_bytes()], options].concat();
        if let Reply::Array(mut page) = self.call(&args).await?
            && let [Reply::Bulk(next), Reply::Array(keys)] = &mut page[..]
        {
            return Ok((number(next).filter(|next| *next != 0), std::mem::take(keys)));
        }
        Err(text("ERR a shard returned a malformed SCAN reply"))
    }

    /// Runs a data command as the ordinary port does.
    async fn call(&mut self, args: &[&[u8]]) -> Outcome {
        let command = by_name(args[0]).expect("it is a data command");
        let mut round = Round::new(self.node, self.pool, |view| view.still_valid());
        let mut reply = loop {
            let reply = match round.execute(self.session, command, args, ()) {
                Taken::Reply(reply) => Some(reply.into_owned()),
                Taken::Batched | Taken::Later => None,
            };
            if round.rewind().is_none() {
                break reply;
            }
        };
        if let Some(mut batch) = round.finish(self.session) {
            batch.submit(self.node).await;
            self.session.complete(batch).for_each(self.pool, |it| {
                reply = it.map(|it| std::mem::replace(it, Reply::Null));
            });
        }
        match reply.unwrap_or(TOO_LARGE) {
            error @ Reply::Error(_) => Err(error),
            reply => Ok(reply),
        }
    }
}

fn number(digits: &[u8]) -> Option<u64> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

fn slot_of(key: &Reply<'_>) -> Option<Slot> {
    match key {
        Reply::Bulk(key) => Some(Slot::of_key(key)),
        _ => None,
    }
}
