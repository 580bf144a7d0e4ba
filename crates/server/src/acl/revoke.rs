//! What becomes of connections when users change.

use std::collections::BTreeMap;

use coordinator::acl::Users;

use crate::clients::Clients;
use crate::pubsub::PubSub;

/// Hangs up on whoever is a user that is gone, or listens to what his user may no longer use.
pub(crate) fn revoke(users: &Users, clients: &Clients, pubsub: &PubSub) {
    let mut restricted = BTreeMap::new();
    for client in clients.list() {
        let name = client.described().user.clone();
        match users.get(&name) {
            None => clients.kill(&client),
            Some(user) if !user.is_unrestricted() && client.subscriptions() != [0; 3] => {
                restricted.insert(client.id(), user);
            }
            Some(_) => {}
        }
    }
    if restricted.is_empty() {
        return;
    }
    pubsub.for_each(|client, name, is_pattern| {
        let user = restricted.get(&client.id());
        if user.is_some_and(|user| !user.allows_listening(name, is_pattern)) {
            clients.kill(client);
        }
    });
}
