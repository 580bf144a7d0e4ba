//! `redis.password` across the cluster, so that a node without one does not expose the data of the others.
//!
//! The leader of shard 0 asks the nodes for their passwords; this is a *survey*. Once half of the members have a password, the leader
//! stores its hash among the cluster's settings. A node without a password then requires that one from its clients. The hash reaches it
//! with the cluster map, before any data does. The hash is removed once no member has a password. A rolling restart thus adds or removes
//! the password.

use std::time::Duration;

use coordinator::acl::Password;
use coordinator::message::{Message, NodePassword};
use coordinator::settings::{Changes, change_at};
use keyspace::Settings;
use runtime::{Core, Store};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::node::Links;

/// The setting with the hash. Its name and that of `MISSING` contain a space, so `CONFIG` does not know them.
const HASH: &str = "redis.password hash";
/// The setting with the names of the nodes that lack a password which others have.
const MISSING: &str = "redis.password missing";

const SURVEY_EVERY: Duration = Duration::from_secs(1);
/// The interval while another node leads, or some member has not answered.
const RETRY_EVERY: Duration = Duration::from_millis(100);

/// The password that a node inherits from the others. It applies if the node's configuration has none and `requirepass` is not set.
pub(super) fn inherited(settings: &Settings) -> Option<Password> {
    settings.get(HASH).and_then(Password::of_text)
}

/// For `PICCOLO STATUS`: names the nodes that lack a password which others have.
pub fn password_warning(store: &Store) -> Option<String> {
    let settings = store.settings();
    if settings.get("requirepass").is_some() {
        return None;
    }
    let names = String::from_utf8_lossy(settings.get(MISSING)?);
    let effect = match settings.get(HASH) {
        Some(_) => {
            "clients need the other nodes' password there, until it is removed from all nodes"
        }
        None => "local clients can read all data there without a password",
    };
    Some(format!("redis.password is not set on {names}: {effect}"))
}

/// The changes of settings that follow from the answers of `nodes` in a cluster of `members`.
fn changes(settings: &Settings, nodes: &[NodePassword], members: usize) -> Changes {
    let configured: Vec<&Password> = nodes
        .iter()
        .filter_map(|node| node.password.as_ref())
        .collect();
    let without = nodes.iter().filter(|node| node.password.is_none());
    let mut missing: Vec<&str> = without.map(|node| node.name.as_str()).collect();
    missing.sort_unstable();
    let hash = match (inherited(settings), configured.first().copied()) {
        // No node that answered has a password. Keep the stored hash unless all members have answered, because a silent one may still have
        // it.
        (stored, None) => stored.filter(|_| nodes.len() < members),
        (Some(stored), _) if configured.contains(&&stored) => Some(stored),
        (stored, Some(first)) => {
            // Introduce a password only once half of the members have one, so that one misconfigured node cannot lock the clients out of a
            // cluster without a password.
            (stored.is_some() || 2 * configured.len() >= members).then(|| first.clone())
        }
    };
    let is_mixed = !missing.is_empty() && (hash.is_some() || !configured.is_empty());
    let wanted = [
        (HASH, hash.as_ref().map(Password::text)),
        (MISSING, is_mixed.then(|| missing.join(", "))),
    ];
    wanted
        .into_iter()
        .filter(|(name, text)| settings.get(name) != text.as_deref().map(str::as_bytes))
        .map(|(name, text)| (name.to_owned(), text.map(String::into_bytes)))
        .collect()
}

/// This node's part in the surveys, which collect the passwords of all nodes.
pub(crate) struct PasswordSurvey {
    own: NodePassword,
    /// Requests the first survey, which a node without a password runs itself before it reports ready. The stored hash may be out of date
    /// then: missing, if the node joined before the leader's first survey, or obsolete, if this node was the last one to have a password.
    first_wanted: Notify,
    first_done: Notify,
}

impl PasswordSurvey {
    pub(crate) fn new(name: String, settings: &super::Settings) -> PasswordSurvey {
        let password = settings.file_password.clone();
        PasswordSurvey {
            own: NodePassword { name, password },
            first_wanted: Notify::new(),
            first_done: Notify::new(),
        }
    }

    /// This node's answer to [`Message::Password`]; `None` until it has joined.
    pub(crate) fn own(&self, store: &Store) -> Option<NodePassword> {
        (store.shards() > 0).then(|| self.own.clone())
    }

    /// Requests the first survey, and waits for it for a bounded time.
    pub(crate) async fn settle(&self) {
        if self.own.password.is_none() {
            self.first_wanted.notify_one();
            drop(timeout(SURVEY_EVERY, self.first_done.notified()).await);
        }
    }

    /// Runs the surveys forever, on one core.
    pub(crate) async fn run(&self, core: &Core, links: &Links) {
        let store = core.store();
        let mut pause = RETRY_EVERY;
        loop {
            let is_first = timeout(pause, self.first_wanted.notified()).await.is_ok();
            let is_due =
                (is_first || store.leads(0)) && store.shards() > 0 && (links.cluster)().members > 0;
            let is_complete = is_due && self.survey(core, links).await;
            if is_first {
                self.first_done.notify_one();
            }
            pause = if is_complete {
                SURVEY_EVERY
            } else {
                RETRY_EVERY
            };
        }
    }

    /// Runs one survey and stores its result. Returns whether all members have answered.
    async fn survey(&self, core: &Core, links: &Links) -> bool {
        let (store, members) = (core.store(), (links.cluster)().members);
        let settings = store.settings();
        if settings.get("requirepass").is_some() {
            return true;
        }
        let answers = store.broadcast(&Message::Password.encode()).await;
        let others = answers.iter().filter_map(|it| NodePassword::decode(it));
        let nodes: Vec<_> = self.own(store).into_iter().chain(others).collect();
        let changes = changes(&settings, &nodes, members);
        if !changes.is_empty() {
            // If it fails, the next survey finds the same difference.
            let shards = store.shards() as u32;
            if let Some(reply) = change_at(core, shards, Some(&settings), &changes).await {
                tracing::debug!(?reply, "recorded which nodes have a redis.password");
            }
        }
        nodes.len() >= members
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_stored_once_half_have_a_password_and_removed_once_none_has() {
        // A letter is a password, and `-` a node without one. The cluster has three members.
        let password = |letter: u8| (letter != b'-').then(|| Password::digest_of(&[letter]));
        for (stored, answers, hash, missing) in [
            (b'-', "---", b'-', None),
            (b'-', "a--", b'-', Some("1, 2")),
            (b'-', "aa-", b'a', Some("2")),
            (b'-', "a", b'-', None),
            (b'-', "aa", b'a', None),
            (b'a', "-a-", b'a', Some("0, 2")),
            (b'a', "--", b'a', Some("0, 1")),
            (b'a', "---", b'-', None),
            (b'a', "bba", b'a', None),
            (b'a', "bb-", b'b', Some("2")),
        ] {
            let mut keyspace = keyspace::ShardState::new(1);
            let text = password(stored).map(|password| password.text());
            let stored = [(HASH, text.as_deref().map(str::as_bytes))];
            keyspace.change_settings(&stored).unwrap();
            let node = |(index, letter): (usize, u8)| NodePassword {
                name: index.to_string(),
                password: password(letter),
            };
            let nodes: Vec<_> = answers.bytes().enumerate().map(node).collect();
            for (name, text) in changes(keyspace.settings(), &nodes, 3) {
                let change = [(name.as_str(), text.as_deref())];
                keyspace.change_settings(&change).unwrap();
            }
            let settings = keyspace.settings();
            assert_eq!(inherited(settings), password(hash), "{answers}");
            assert_eq!(
                settings.get(MISSING),
                missing.map(str::as_bytes),
                "{answers}"
            );
        }
    }
}
