//! The Pub/Sub commands: SUBSCRIBE, UNSUBSCRIBE, PUBLISH, their pattern and shard variants, and PUBSUB.

use engine::{Categories, Flags, KeyFlags, KeySpec, Reply, Role, Spec, Traits};

use super::argument::{bulk, too_many, word};
use super::{HELP, SessionCommand, help, run_subcommand, specs};
use crate::messaging::key_events::may_get_events;
use crate::messaging::pubsub::{Kind, Query, is_gapless, subscription_bytes};
use crate::session::{Deferred, Session};
use crate::settings::Number;

const SUBSCRIBER_FLAGS: Flags = Flags::PUBSUB
    .with(Flags::NOSCRIPT)
    .with(Flags::LOADING)
    .with(Flags::STALE);

const PUBSUB: Spec = Spec {
    flags: SUBSCRIBER_FLAGS,
    categories: Categories::NONE,
    group: "pubsub",
    since: "2.0.0",
    ..Spec::EMPTY
};

const PUBLISHING: Flags = Flags::PUBSUB
    .with(Flags::LOADING)
    .with(Flags::STALE)
    .with(Flags::FAST);

const SUBSCRIBING: Traits = Traits::RUNS_WHILE_LOADING.with(Traits::FOR_SUBSCRIBERS);

const SUBCOMMAND: Spec = Spec {
    flags: Flags::PUBSUB.with(Flags::LOADING).with(Flags::STALE),
    since: "2.8.0",
    ..PUBSUB
};

const PER_NAME: &str = "O(N), N being the number of channels or patterns given";

pub(super) const COMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "subscribe",
            arity: -2,
            flags: SUBSCRIBER_FLAGS.with(Flags::DENYOOM),
            summary: "Subscribes to channels.",
            complexity: PER_NAME,
            syntax: "channel [channel ...]",
            role: Role::Subscribe,
            traits: SUBSCRIBING.with(Traits::ON_SENTINEL_PORT),
            ..PUBSUB
        },
        run: |session, args| subscribe(session, Kind::Channel, &args[1..]),
    },
    SessionCommand {
        spec: Spec {
            name: "unsubscribe",
            arity: -1,
            summary: "Unsubscribes from the given channels, or from all.",
            complexity: PER_NAME,
            syntax: "[channel [channel ...]]",
            role: Role::Unsubscribe,
            traits: SUBSCRIBING.with(Traits::ON_SENTINEL_PORT),
            ..PUBSUB
        },
        run: |session, args| unsubscribe(session, Kind::Channel, &args[1..]),
    },
    SessionCommand {
        spec: Spec {
            name: "psubscribe",
            arity: -2,
            flags: SUBSCRIBER_FLAGS.with(Flags::DENYOOM),
            summary: "Subscribes to channel patterns.",
            complexity: PER_NAME,
            syntax: "pattern [pattern ...]",
            role: Role::SubscribePatterns,
            traits: SUBSCRIBING.with(Traits::ON_SENTINEL_PORT),
            ..PUBSUB
        },
        run: |session, args| subscribe(session, Kind::Pattern, &args[1..]),
    },
    SessionCommand {
        spec: Spec {
            name: "punsubscribe",
            arity: -1,
            summary: "Unsubscribes from the given patterns, or from all.",
            complexity: PER_NAME,
            syntax: "[pattern [pattern ...]]",
            role: Role::Unsubscribe,
            traits: SUBSCRIBING.with(Traits::ON_SENTINEL_PORT),
            ..PUBSUB
        },
        run: |session, args| unsubscribe(session, Kind::Pattern, &args[1..]),
    },
    SessionCommand {
        spec: Spec {
            name: "ssubscribe",
            arity: -2,
            flags: SUBSCRIBER_FLAGS.with(Flags::DENYOOM),
            keys: &[KeySpec::range(1, -1, 1, KeyFlags::NOT_KEY)],
            since: "7.0.0",
            summary: "Subscribes to shard channels.",
            complexity: PER_NAME,
            syntax: "shardchannel [shardchannel ...]",
            role: Role::Subscribe,
            traits: SUBSCRIBING,
            ..PUBSUB
        },
        run: |session, args| subscribe(session, Kind::Shard, &args[1..]),
    },
    SessionCommand {
        spec: Spec {
            name: "sunsubscribe",
            arity: -1,
            keys: &[KeySpec::range(1, -1, 1, KeyFlags::NOT_KEY)],
            since: "7.0.0",
            summary: "Unsubscribes from the given shard channels, or from all.",
            complexity: PER_NAME,
            syntax: "[shardchannel [shardchannel ...]]",
            role: Role::Unsubscribe,
            traits: SUBSCRIBING,
            ..PUBSUB
        },
        run: |session, args| unsubscribe(session, Kind::Shard, &args[1..]),
    },
    SessionCommand {
        spec: Spec {
            name: "publish",
            arity: 3,
            flags: PUBLISHING,
            summary: "Sends a message to a channel's subscribers on all nodes.",
            complexity: "O(N+M), N being the number of subscribers and M the number of subscribed patterns",
            syntax: "channel message",
            traits: Traits::PAUSED_AS_WRITE.with(Traits::AWAITS_LOAD),
            role: Role::Publish,
            ..PUBSUB
        },
        run: |session, args| session.publish(false, args),
    },
    SessionCommand {
        spec: Spec {
            name: "spublish",
            arity: 3,
            flags: PUBLISHING,
            keys: &[KeySpec::one(1, KeyFlags::NOT_KEY)],
            since: "7.0.0",
            summary: "Sends a message to a shard channel's subscribers on all nodes.",
            complexity: "O(N), N being the number of subscribers",
            syntax: "shardchannel message",
            traits: Traits::PAUSED_AS_WRITE.with(Traits::AWAITS_LOAD),
            role: Role::Publish,
            ..PUBSUB
        },
        run: |session, args| session.publish(true, args),
    },
    SessionCommand {
        spec: Spec {
            name: "pubsub",
            arity: -2,
            flags: Flags::NONE,
            since: "2.8.0",
            summary: "Inspects subscriptions on all nodes.",
            complexity: "Depends on the subcommand",
            subcommands: &specs::<{ SUBCOMMANDS.len() }>(SUBCOMMANDS),
            traits: Traits::AWAITS_LOAD,
            ..PUBSUB
        },
        run: |session, args| run_subcommand(SUBCOMMANDS, session, args),
    },
];

const SUBCOMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "pubsub|channels",
            arity: -2,
            summary: "Lists the channels that have subscribers.",
            complexity: "O(N), N being the number of active channels",
            syntax: "[pattern]",
            ..SUBCOMMAND
        },
        run: |session, args| names(session, Kind::Channel, args),
    },
    SessionCommand {
        spec: Spec {
            name: "pubsub|help",
            group: "pubsub",
            since: "6.2.0",
            ..HELP
        },
        run: help,
    },
    SessionCommand {
        spec: Spec {
            name: "pubsub|numpat",
            arity: 2,
            summary: "Counts the patterns that have subscribers.",
            complexity: "O(N), N being the number of active patterns",
            ..SUBCOMMAND
        },
        run: |session, _| ask(session, Query::CountPatterns),
    },
    SessionCommand {
        spec: Spec {
            name: "pubsub|numsub",
            arity: -2,
            summary: "Counts the subscribers of channels.",
            complexity: PER_NAME,
            syntax: "[channel [channel ...]]",
            ..SUBCOMMAND
        },
        run: |session, args| count(session, Kind::Channel, args),
    },
    SessionCommand {
        spec: Spec {
            name: "pubsub|shardchannels",
            arity: -2,
            since: "7.0.0",
            summary: "Lists the shard channels that have subscribers.",
            complexity: "O(N), N being the number of active channels",
            syntax: "[pattern]",
            ..SUBCOMMAND
        },
        run: |session, args| names(session, Kind::Shard, args),
    },
    SessionCommand {
        spec: Spec {
            name: "pubsub|shardnumsub",
            arity: -2,
            since: "7.0.0",
            summary: "Counts the subscribers of shard channels.",
            complexity: PER_NAME,
            syntax: "[shardchannel [shardchannel ...]]",
            ..SUBCOMMAND
        },
        run: |session, args| count(session, Kind::Shard, args),
    },
];

/// The first element of a subscribe confirmation and of an unsubscribe confirmation.
fn words(kind: Kind) -> [Reply<'static>; 2] {
    match kind {
        Kind::Channel => [word("subscribe"), word("unsubscribe")],
        Kind::Pattern => [word("psubscribe"), word("punsubscribe")],
        Kind::Shard => [word("ssubscribe"), word("sunsubscribe")],
    }
}

/// Whether the new ones among these subscriptions would exceed `maxmemory`. Data counts too, unless it can be evicted.
fn exceeds_maxmemory(session: &Session, kind: Kind, names: &[&[u8]]) -> bool {
    let shared = &session.shared;
    let limit = shared.settings.number(Number::MaxMemory) as u64;
    if limit == 0 || session.is_on_sentinel_port() {
        return false;
    }
    let known = session.subscriptions.of(kind);
    let new = names.iter().filter(|name| !known.contains(**name));
    let added: usize = new.map(|name| subscription_bytes(name)).sum();
    let data = match shared.settings.text_of("maxmemory-policy").as_str() {
        "noeviction" => {
            (shared.store().pinned_bytes()).unwrap_or_else(|| shared.metrics.memory_used().0)
        }
        _ => 0,
    };
    added > 0 && data + (shared.pubsub.memory_bytes() + added) as u64 > limit
}

/// One confirmation for each name; the last is the reply.
fn subscribe(session: &mut Session, kind: Kind, names: &[&[u8]]) -> Reply<'static> {
    if exceeds_maxmemory(session, kind, names) {
        return engine::eviction::OOM;
    }
    let [confirmation, _] = words(kind);
    // Later messages may belong to the new subscriptions, and must follow their confirmations.
    session.replies.take_pushes_first();
    let is_behind = matches!(session.pending.joined, Some((_, false)));
    if is_behind {
        // The node has not caught up with the log, so the subscription could miss messages. Close the connection instead of replying with
        // an error: client libraries subscribe again after a lost connection, but not after an error.
        session.client.stop_pushes();
        session.replies.closing = Some("its node cannot receive messages");
    }
    let is_first = session.subscriptions.is_empty();
    for name in names {
        session.subscriptions.add(kind, name);
        let count = session.subscriptions.count(kind) as i64;
        let words = vec![confirmation.clone(), bulk(*name), Reply::Integer(count)];
        session.replies.leading.push(Reply::Push(words));
    }
    if !session.is_on_sentinel_port() && !is_behind {
        session.pending.awaits_backlog |= !is_first && session.shared.pubsub.delivery.has_backlog();
        session.want_messages();
        session.pending.awaits_events = names.iter().any(|name| may_get_events(kind, name));
        let (calls, pubsub) = (&session.shared.store().calls, &session.shared.pubsub);
        // Decide whether the other nodes must learn of this subscription before the client gets its confirmation. A *sick* node, one that
        // is marked as too slow to serve, sends them its table of subscriptions. It does so at once only for a client's first subscription.
        // Further ones are sent at the next tick, or each subscription of a pipeline would cost a slow round trip.
        session.pending.announces = names.iter().any(|name| is_gapless(kind, name))
            && (is_first && calls.is_sick(calls.node) && calls.renew_table(|| pubsub.table())
                || calls.note_subscription());
    }
    session.replies.pop_last_reply()
}

fn unsubscribe(session: &mut Session, kind: Kind, names: &[&[u8]]) -> Reply<'static> {
    let [_, confirmation] = words(kind);
    let all: Vec<Vec<u8>> = match names {
        [] => session.subscriptions.of(kind).iter().cloned().collect(),
        names => names.iter().map(|name| name.to_vec()).collect(),
    };
    let confirm = |session: &mut Session, name: Reply<'static>| {
        let count = session.subscriptions.count(kind) as i64;
        let words = vec![confirmation.clone(), name, Reply::Integer(count)];
        session.replies.leading.push(Reply::Push(words));
    };
    for name in &all {
        session.subscriptions.remove(kind, name);
        confirm(session, bulk(name.as_slice()));
    }
    if all.is_empty() {
        confirm(session, Reply::Null);
    }
    // The queued messages of these subscriptions must precede the confirmations.
    session.replies.take_pushes_first();
    session.replies.pop_last_reply()
}

fn ask(session: &mut Session, query: Query) -> Reply<'static> {
    // Cluster clients add up the replies of all nodes.
    if session.is_on_cluster_port() {
        return session.shared.pubsub.answer(query, &[]);
    }
    session.defer_reply(Deferred::PubSub(query))
}

fn names(session: &mut Session, kind: Kind, args: &[&[u8]]) -> Reply<'static> {
    if args.len() > 3 {
        return too_many("PUBSUB", args[1]);
    }
    let pattern = args.get(2).map(|pattern| pattern.to_vec());
    ask(session, Query::Names { kind, pattern })
}

fn count(session: &mut Session, kind: Kind, args: &[&[u8]]) -> Reply<'static> {
    let names = args[2..].iter().map(|name| name.to_vec()).collect();
    ask(session, Query::CountSubscribers { kind, names })
}
