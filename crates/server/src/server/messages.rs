//! Answers the [messages](coordinator::message) of other nodes.

use base::{Clock, lock};
use coordinator::message::{self, Message};
use runtime::SystemClock;

use crate::session::handlers::answer_clients;
use crate::shared::Shared;

pub(crate) fn answer(message: Message<'_>, shared: &Shared) -> Vec<u8> {
    let pubsub = &shared.pubsub;
    match message {
        Message::Names(kind, pattern) => {
            return message::encode_names(&pubsub.names(kind, pattern));
        }
        Message::Counts(kind, names) => {
            return message::encode_counts(names.iter().map(|name| pubsub.count(kind, name)));
        }
        Message::Client(action, id) => {
            return message::encode_done(shared.clients.act_on(id, action));
        }
        Message::Clients(args) => return answer_clients(&args, shared),
        Message::IdleTime(shard, db, key) => {
            if let Some(view) = shared.store().read_stale(shard.0 as usize) {
                return coordinator::idle_time::answer(&view, db, key, view.now());
            }
        }
        Message::KeyCounts(shards) => {
            let counts = shared.store().key_counts(|it| shards.contains(&it));
            return coordinator::key_counts::encode(&counts);
        }
        Message::Referral(host) => {
            shared.sentinel.expect_client(host);
            return message::encode_done(true);
        }
        Message::Listing(host) => shared.sentinel.expect_reader(host),
        Message::Scan(assignment) => {
            let mut scans = lock(&shared.scans);
            return message::encode_done(scans.note(assignment, SystemClock.monotonic()));
        }
        Message::Password => {
            return shared
                .password_survey
                .own(shared.store())
                .map_or_else(Vec::new, |own| own.encode());
        }
        Message::SettingsVersion => {
            return message::encode_version(shared.store().current_settings_version());
        }
        Message::Usage => {
            shared.metrics.collect_samples();
            return message::encode_usage(&shared.metrics.usage.all());
        }
        Message::Spanning(usage) => shared.store().note_spanning(usage),
        Message::Load(node, sample) => drop(lock(&shared.peer_loads).insert(node, sample.to_vec())),
        Message::Announce(announcement) => shared.sentinel.discovery().receive(announcement),
        Message::Settings(encoded) => {
            if let Ok(settings) = keyspace::Settings::decode(encoded) {
                shared.store().hear_settings(settings);
                shared.revoked_calls.wait_blocking();
            }
        }
        Message::SettingsChange(version, changes) => {
            let known = shared.store().settings();
            if known.version() == version
                && let Ok(settings) = known.changed(&changes)
            {
                shared.store().hear_settings(settings);
            }
            shared.revoked_calls.wait_blocking();
            return message::encode_done(known.version() >= version);
        }
        Message::Pause(announcement) => {
            let now = shared.now();
            shared
                .pause
                .change(now, |pauses| pauses.receive(announcement, now));
        }
        // These never reach a front end.
        Message::Listening(_)
        | Message::Subscriptions(_)
        | Message::AwaitReceipts
        | Message::Positions(..)
        | Message::Save(_)
        | Message::Erase(..)
        | Message::Terms(_)
        | Message::Batch(..)
        | Message::BatchWithReceipt(..)
        | Message::CatchUp
        | Message::Archive(..)
        | Message::Read(..) => {}
        Message::Monitor => shared.monitors.renew_remote(),
        Message::Call(line) => shared.monitors.push(line),
    }
    Vec::new()
}

/// Repeats, once a second, the messages that nodes need if they were down or have joined since.
pub(crate) fn repeat(shared: &Shared) {
    let now = shared.now();
    let pause = shared.pause.change(now, |pauses| pauses.repeat(now));
    let monitor = shared.monitors.tick().then_some(Message::Monitor);
    shared.metrics.collect_samples();
    let spanning = shared.metrics.usage.tick();
    let spanning = spanning.inspect(|usage| shared.store().note_spanning(usage.clone()));
    let messages = [
        pause.map(Message::Pause),
        monitor,
        spanning.map(Message::Spanning),
    ];
    for message in messages.into_iter().flatten() {
        drop(shared.store().broadcast(&message.encode()));
    }
}
