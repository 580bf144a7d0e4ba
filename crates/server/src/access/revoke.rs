//! Applies changes of ACL users to open connections.
//!
//! A command is checked when it arrives. Blocked calls and subscriptions outlast that check, so they are checked again here: a blocked call
//! gets `NOPERM`, and a connection that receives data which its user may no longer read is closed.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator::acl::{Catalog, User, Users};
use engine::Role;

use super::may_run;
use crate::clients::blocked::RevokedCalls;
use crate::clients::{Client, Clients};
use crate::messaging::pubsub::{Kind, PubSub};

/// Applies a change of users to their clients. `before` holds the previous users, as returned by [`Users::follow`].
pub(crate) fn revoke(
    before: &[Arc<User>],
    users: &Users,
    catalog: &Catalog,
    clients: &Clients,
    pubsub: &PubSub,
    revoked_calls: &RevokedCalls,
) {
    let mut restricted = BTreeMap::new();
    for client in clients.list() {
        let name = client.info().user.clone();
        let Some(user) = users.get(&name) else {
            revoked_calls.close(clients, &client);
            continue;
        };
        let old = before.binary_search_by(|old| old.name().cmp(&name));
        let old = old.map_or(&user, |index| &before[index]);
        if user.is_unrestricted() {
            continue;
        }
        if *old != user && receives_too_much(&client, old, &user, catalog) {
            revoked_calls.close(clients, &client);
            continue;
        }
        if *old != user && client.blocked_call.check(&user) {
            client.blocked_call.mark_revoked(revoked_calls);
            client.blocked_call.withdraw();
            client.unblock(true);
        }
        if client.subscriptions() != [0; 3] {
            restricted.insert(client.id, user);
        }
    }
    if restricted.is_empty() {
        return;
    }
    for kind in Kind::ALL {
        pubsub.for_each_of(kind, |client, name| {
            let user = restricted.get(&client.id);
            if user.is_some_and(|user| !user.allows_listening(name, kind == Kind::Pattern)) {
                revoked_calls.close(clients, client);
            }
        });
    }
}

/// Whether the client receives `MONITOR` lines, tracking invalidations or a `SYNC` export that `user` does not allow. `old` is the user
/// before the change. A tracking client must be closed: if its invalidations merely stopped, it would go on trusting its cache.
fn receives_too_much(client: &Client, old: &User, user: &User, catalog: &Catalog) -> bool {
    let may_run = |args: &[&[u8]]| may_run(user, catalog, args);
    let is_tracking = client.redirect() >= 0;
    let last = catalog.by_name(client.info().last_command.as_bytes());
    let is_exporting = last.is_some_and(|spec| spec.role == Role::Export);
    client.flags.monitoring.get() && !may_run(&[b"monitor"])
        || is_exporting && !may_run(&[b"sync"])
        || is_tracking && !(may_run(&[b"client", b"tracking", b"on"]) && user.reads_keys_of(old))
}
