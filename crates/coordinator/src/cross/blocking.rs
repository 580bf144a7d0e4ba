//! Blocking commands whose keys are in several shards.
//!
//! The command runs as a non-blocking transaction, so it takes one element, from the first key that has one. While it finds nothing, a
//! probe without side effects blocks at each shard, and the first probe to return starts another attempt. Probes wait in the same queues as
//! other blocked clients, and an element wakes only the first waiter. The clients of a node that have the same keys make their attempts
//! [together](super::contenders).

use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::task::{self, Poll, Waker};

use base::{Db, ShardId, SlotMap};
use engine::blocking::{ENDS, Probe, READY, READY_IN_GROUP, Wait, found_nothing};
use engine::cross::Halt;
use engine::{Command, Reply};
use keyspace::Kind;
use shard::{Commands, Refusal};

use super::{Context, Pipeline, unlocked};
use crate::cross::TransactionHost;
use crate::futures::join_all;

/// Runs a blocking command once, without blocking. `None` if it finds nothing.
pub(crate) async fn attempt<H: TransactionHost>(
    context: &mut Context<'_, H>,
    command: &'static Command,
    db: Db,
    args: &[&[u8]],
) -> Result<Option<Reply<'static>>, Refusal> {
    let mut call = Pipeline::default();
    call.push(command, db, args, &context.slots);
    call.run(context).await;
    let reply = call.replies.pop().filter(|reply| !found_nothing(reply));
    call.refusal().map_or(Ok(reply), Err)
}

/// Runs the command until it finds something. If `over` resolves first, as on a timeout, its output is the reply.
pub(crate) async fn wait<H: TransactionHost>(
    context: &mut Context<'_, H>,
    (command, db, args): (&'static Command, Db, Vec<&[u8]>),
    mut over: Pin<&mut impl Future<Output = Reply<'static>>>,
) -> Result<Reply<'static>, Refusal> {
    let mut resolved: Vec<Vec<u8>> = args.iter().map(|arg| arg.to_vec()).collect();
    loop {
        let call = (command, db, &args[..]);
        if let Some(reply) = wait_at_owners(context, call, &mut resolved, over.as_mut()).await? {
            return Ok(reply);
        }
    }
}

/// The keys by their owners.
fn by_owner<'k>(keys: &[&'k [u8]], slots: &SlotMap) -> BTreeMap<ShardId, Vec<&'k [u8]>> {
    let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for key in keys {
        all.entry(slots.owner_of_key(key)).or_default().push(*key);
    }
    all
}

/// As [`wait`], but returns `None` once a key may have moved to another shard. `args` is a copy of the call. This function replaces each
/// `$` of an XREAD in it with the stream's last id, so that a later call keeps the same starting point.
async fn wait_at_owners<H: TransactionHost>(
    context: &mut Context<'_, H>,
    (command, db, call): (&'static Command, Db, &[&[u8]]),
    args: &mut [Vec<u8>],
    mut over: Pin<&mut impl Future<Output = Reply<'static>>>,
) -> Result<Option<Reply<'static>>, Refusal> {
    let wait = Wait::of(command, call).expect("the command blocks");
    let named = &call[wait.keys.clone()];
    let keys = by_owner(named, &context.slots);
    let group = wait.group(command, call).map(|name| Group {
        name: name.to_vec(),
        min_idle: Wait::min_idle(call),
    });
    let mut client = Client {
        host: context.host,
        db,
        kind: wait.kind,
        group,
        token: context.rng.draw(),
        keys: &keys,
        has_probed: false,
    };
    // Probes persist across attempts, and so keep their positions in the queues.
    let mut probes = BTreeMap::new();
    loop {
        // An XREAD's probes wait for entries after these ids. Read them before the attempt, or an entry added just after it would wake no
        // probe.
        let ends = match client.only_reads() {
            true => last_ids(context, db, &keys).await?,
            false => Some(BTreeMap::new()),
        };
        let Some(ends) = ends else { return Ok(None) };
        for (key, id) in wait.open_ends(&borrowed(args)) {
            args[id] = ends
                .get(&args[key][..])
                .cloned()
                .unwrap_or_else(|| b"0".to_vec());
        }
        let contenders = client.host.contenders().filter(|_| !client.only_reads());
        let (args, mut last) = (borrowed(args), None);
        let found = match contenders {
            // The client is gone, so a popped element would be lost.
            Some(_)
                if context.client().hang_up.has_given_up()
                    || context.client().hang_up.is_late() =>
            {
                Some(Reply::NullArray)
            }
            Some(contenders) => {
                // The client's timeout may cancel an attempt that is still queued, except for the first attempt, which always runs.
                let ended = async {
                    match client.has_probed {
                        true => last = Some(over.as_mut().await),
                        false => pending().await,
                    }
                };
                let answer = contenders.attempt(context, (command, db, &args), named, ended);
                answer.await.transpose()?.filter(|it| !found_nothing(it))
            }
            None => attempt(context, command, db, &args).await?,
        };
        let withdrawn = context
            .client()
            .hang_up
            .is_withdrawn()
            .then_some(Reply::NullArray);
        if let Some(reply) = found.or(last).or(withdrawn) {
            return Ok(Some(reply));
        }
        if keys != by_owner(named, &context.slots) {
            return Ok(None);
        }
        client.has_probed = true;
        let host = context.host;
        for (shard, keys) in &keys {
            probes.entry(*shard).or_insert_with(|| {
                Box::pin(host.wait(*shard, client.probe(keys, &ends), pending()))
            });
        }
        let ended = poll_fn(|task| {
            // A probe that is refused also leads to an attempt, which reports the refusal if it lasts.
            probes.retain(|_, probe| probe.as_mut().poll(task).is_pending());
            // Poll `over` only after the probes are queued, because its first poll reports the client as blocked.
            if let Poll::Ready(reply) = over.as_mut().poll(task) {
                return Poll::Ready(Some(reply));
            }
            match probes.len() < keys.len() {
                true => Poll::Ready(None),
                false => Poll::Pending,
            }
        });
        if let Some(reply) = ended.await {
            return Ok(Some(reply));
        }
    }
}

fn borrowed(args: &[Vec<u8>]) -> Vec<&[u8]> {
    args.iter().map(Vec::as_slice).collect()
}

/// The reply of [`ENDS`] for streams of one shard.
pub(crate) async fn ends_of<H: TransactionHost>(
    context: &Context<'_, H>,
    shard: ShardId,
    db: Db,
    keys: &[&[u8]],
) -> Result<Result<Reply<'static>, Halt>, Refusal> {
    let args = [&[ENDS.spec.name.as_bytes()], keys].concat();
    let add = |commands: &mut Commands| commands.push(&ENDS, db, &args);
    let replies = unlocked::read(context.host, shard, keys, add).await?;
    Ok(Halt::or_last(replies))
}

/// The id of each stream's last entry. Returns `None` if a shard has halted the read or was removed, and the caller must start over.
async fn last_ids<'k>(
    context: &mut Context<'_, impl TransactionHost>,
    db: Db,
    keys: &BTreeMap<ShardId, Vec<&'k [u8]>>,
) -> Result<Option<BTreeMap<&'k [u8], Vec<u8>>>, Refusal> {
    let asking = &*context;
    let requests = keys
        .iter()
        .map(async |(shard, keys)| (*shard, ends_of(asking, *shard, db, keys).await));
    let (mut outcomes, mut ends) = (join_all(requests).await, BTreeMap::new());
    outcomes.sort_by_key(|(shard, _)| *shard);
    for (shard, outcome) in outcomes {
        let ids = match outcome {
            Err(_) if context.has_lost_shards() => return Ok(None),
            Ok(Err(halt)) => return context.follow(shard, &halt).await.map(|_| None),
            Ok(Ok(Reply::Array(ids))) => ids,
            // A key of another type has no id, and the attempt reports the error.
            Ok(_) => continue,
            Err(refusal) => return Err(refusal),
        };
        for (key, id) in keys[&shard].iter().zip(ids) {
            if let Reply::Bulk(id) = id {
                ends.insert(*key, id.into_owned());
            }
        }
    }
    Ok(Some(ends))
}

/// The consumer group of an XREADGROUP.
struct Group {
    name: Vec<u8>,
    /// The argument of `CLAIM`.
    min_idle: Option<u64>,
}

/// A blocked client. A probe that returns reserves the key's data for this client, so dropping the client releases those reservations.
struct Client<'c, H: TransactionHost> {
    host: &'c H,
    db: Db,
    kind: Kind,
    group: Option<Group>,
    token: u64,
    keys: &'c BTreeMap<ShardId, Vec<&'c [u8]>>,
    has_probed: bool,
}

impl<H: TransactionHost> Client<'_, H> {
    /// Whether the command is an XREAD, which consumes nothing that other clients wait for.
    fn only_reads(&self) -> bool {
        self.kind == Kind::Stream && self.group.is_none()
    }

    /// A command that blocks until one of the keys has something for the client, and changes nothing.
    fn probe(&self, keys: &[&[u8]], ends: &BTreeMap<&[u8], Vec<u8>>) -> Commands {
        if self.kind != Kind::Stream {
            return self.ready(keys, false);
        }
        let token = self.token.to_le_bytes();
        let min_idle = self.group.as_ref().and_then(|group| group.min_idle);
        let min_idle = min_idle.map(|millis| millis.to_string());
        let (command, mut args): (&Command, Vec<&[u8]>) = match &self.group {
            Some(group) => (
                &READY_IN_GROUP,
                vec![&b"xreadgroup"[..], b"group", &group.name, &token],
            ),
            None => (
                engine::by_name(b"xread").expect("XREAD is a command"),
                vec![&b"xread"[..], b"count", b"1"],
            ),
        };
        if let Some(min_idle) = &min_idle {
            args.extend([&b"claim"[..], min_idle.as_bytes()]);
        }
        args.extend([&b"block"[..], b"0", b"streams"]);
        args.extend(keys);
        args.extend(keys.iter().map(|key| match self.group {
            Some(_) => &b">"[..],
            None => ends.get(key).map_or(&b"0"[..], Vec::as_slice),
        }));
        let mut commands = Commands::default();
        commands.push(command, self.db, &args);
        commands
    }

    fn ready(&self, keys: &[&[u8]], is_release: bool) -> Commands {
        let token = self.token;
        let argument = Probe { token, is_release }.argument(self.kind);
        let mut commands = Commands::default();
        commands.push(
            &READY,
            self.db,
            &[&[&b"ready"[..], &argument], keys].concat(),
        );
        commands
    }
}

impl<H: TransactionHost> Drop for Client<'_, H> {
    fn drop(&mut self) {
        if !self.has_probed || self.only_reads() {
            return;
        }
        for (shard, keys) in self.keys {
            // Poll once, which queues the request, and drop the future: the client's reply must not wait for the release.
            let release = pin!(self.host.submit(*shard, self.ready(&keys[..1], true)));
            drop(release.poll(&mut task::Context::from_waker(Waker::noop())));
        }
    }
}
