//! What becomes of connections when users change.
//!
//! A command is checked when it arrives. What outlasts its command is checked again here: a blocked call gets `NOPERM`, and a
//! connection that keeps receiving what its user may no longer see is closed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use commands::Role;
use coordinator::acl::{User, Users};

use crate::clients::{Client, Clients};
use crate::messaging::pubsub::PubSub;
use crate::session::handlers;

/// How long the reply to a change waits for [`Departures`]. Other nodes wait twice as long for this one.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(1);
const DEPARTURE_POLL: Duration = Duration::from_millis(1);

/// Counts the blocked calls that have lost their permission but are still queued at a shard: each holds a clone. A change of
/// users is acknowledged once they have left, so that they take nothing that is pushed after it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Departures(Arc<()>);

impl Departures {
    fn are_pending(&self, since: Instant) -> bool {
        Arc::strong_count(&self.0) > 1 && since.elapsed() < DEPARTURE_TIMEOUT
    }

    pub(crate) async fn wait(&self) {
        let since = Instant::now();
        while self.are_pending(since) {
            tokio::time::sleep(DEPARTURE_POLL).await;
        }
    }

    /// As [`Departures::wait`], for a thread that serves no clients.
    pub(crate) fn wait_blocking(&self) {
        let since = Instant::now();
        while self.are_pending(since) {
            std::thread::sleep(DEPARTURE_POLL);
        }
    }

    /// Closes a connection that has lost its access.
    pub(crate) fn close(&self, clients: &Clients, client: &Client) {
        client.blocked_call.depart(self);
        client.note_revoked();
        clients.kill(client);
    }
}

/// Applies a change of users to their clients. `before` is what [`Users::follow`] has returned.
pub(crate) fn revoke(
    before: &[Arc<User>],
    users: &Users,
    clients: &Clients,
    pubsub: &PubSub,
    departures: &Departures,
) {
    let mut restricted = BTreeMap::new();
    for client in clients.list() {
        let name = client.described().user.clone();
        let Some(user) = users.get(&name) else {
            departures.close(clients, &client);
            continue;
        };
        let old = before.binary_search_by(|old| old.name().cmp(&name));
        let old = old.map_or(&user, |index| &before[index]);
        if user.is_unrestricted() {
            continue;
        }
        if *old != user && receives_too_much(&client, old, &user) {
            departures.close(clients, &client);
            continue;
        }
        if *old != user && client.blocked_call.check(&user) {
            client.blocked_call.depart(departures);
            client.unblock(true);
        }
        if client.subscriptions() != [0; 3] {
            restricted.insert(client.id(), user);
        }
    }
    if restricted.is_empty() {
        return;
    }
    pubsub.for_each(|client, name, is_pattern| {
        let user = restricted.get(&client.id());
        if user.is_some_and(|user| !user.allows_listening(name, is_pattern)) {
            departures.close(clients, client);
        }
    });
}

/// Whether the client receives calls, invalidations or an export that `user` may not. A tracking client is closed rather than
/// silenced, because it would go on trusting its cache.
fn receives_too_much(client: &Client, old: &User, user: &User) -> bool {
    let may_run = |args: &[&[u8]]| {
        let spec = handlers::by_name(args[0]).and_then(|it| it.spec.check(args).ok());
        spec.is_some_and(|spec| user.check(spec, args).is_ok())
    };
    let is_tracking = client.redirect() >= 0;
    let is_exporting =
        handlers::role_of(client.described().last_command.as_bytes()) == Role::Export;
    client.monitors() && !may_run(&[b"monitor"])
        || is_exporting && !may_run(&[b"sync"])
        || is_tracking && !(may_run(&[b"client", b"tracking", b"on"]) && user.reads_keys_of(old))
}
