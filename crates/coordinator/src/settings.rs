//! Changes of cluster-wide settings and users, from any node.
//!
//! 1. One entry in shard 0's log makes all of the changes or none.
//! 2. The new settings go to every connected node, and every other shard logs those that affect data.
//! 3. Then the client gets its reply, so its next command finds the change in force on any node.
//!
//! A node or shard that was not reached gets them later, through the cluster map.

use base::ShardId;
use commands::Reply;
use commands::settings::{ADOPT, CONFIGURE, IF_VERSION, NOTHING, text};
use keyspace::Settings;

use crate::acl::{DEFAULT, User, Users, setting_of};
use crate::host::{META, call, join_all};
use crate::message::Message;
use crate::{Host, refusals};

/// The limit of attempts to change a user while other clients change settings.
const ATTEMPTS: u32 = 100;

/// Names with their new values; `None` removes one.
pub type Changes = Vec<(String, Option<Vec<u8>>)>;

/// Changes settings in a cluster of `shards`, at least 1.
pub async fn change(host: &impl Host, shards: u32, changes: &Changes) -> Reply<'static> {
    let changed = change_at(host, shards, None, changes).await;
    changed.expect("no version was required")
}

/// As [`change`], but returns `None` if the settings no longer have `version`; this node knows the newer ones by then.
pub async fn change_at(
    host: &impl Host,
    shards: u32,
    version: Option<u64>,
    changes: &Changes,
) -> Option<Reply<'static>> {
    let condition = version.map(|version| (IF_VERSION, text(version.to_string().as_bytes())));
    let changes = changes.iter().map(|(name, value)| {
        (
            name.as_str(),
            value.as_deref().map_or(NOTHING.to_vec(), text),
        )
    });
    let pairs: Vec<_> = condition.into_iter().chain(changes).collect();
    let args: Vec<&[u8]> = pairs
        .iter()
        .flat_map(|(name, value)| [name.as_bytes(), value])
        .collect();
    let (reply, is_outdated) = match call(host, META, &CONFIGURE, &args).await {
        Reply::Array(mut current) => (current.pop()?, true),
        reply => (reply, false),
    };
    let Reply::Bulk(encoded) = reply else {
        return Some(reply);
    };
    let settings = match Settings::decode(&encoded) {
        Ok(settings) => settings,
        Err(error) => return Some(Reply::error(format_args!("ERR {error}"))),
    };
    let of_data = (settings.data_version() == settings.version()).then(|| settings.of_data());
    host.adopt_settings(settings);
    if is_outdated {
        return None;
    }
    let message = Message::Settings(&encoded).encode();
    let others = host.broadcast(&message);
    if let Some(of_data) = of_data {
        let mut encoded = Vec::new();
        of_data.encode(&mut encoded);
        let args = [&encoded[..]];
        join_all((1..shards).map(|shard| call(host, ShardId(shard), &ADOPT, &args))).await;
    }
    others.await;
    Some(Reply::Ok)
}

/// `ACL SETUSER`.
pub struct UserChange {
    /// The user, who is created if necessary.
    pub name: String,
    /// The rules to apply.
    pub rules: Vec<Vec<u8>>,
    /// Whether `acl-pubsub-default` is `allchannels`.
    pub all_channels: bool,
}

impl UserChange {
    /// The resulting changes, and the version of the settings that they are based on.
    ///
    /// # Errors
    /// The reply to an invalid rule.
    pub fn resolve(&self, users: &Users) -> Result<(Changes, u64), Reply<'static>> {
        let (user, version) = users.get_at_version(&self.name);
        let mut user = match user {
            Some(user) => User::clone(&user),
            None => User::new(&self.name, self.all_channels, users.catalog),
        };
        let rules: Vec<&[u8]> = self.rules.iter().map(Vec::as_slice).collect();
        if let Err(error) = user.apply(&rules, self.all_channels) {
            return Err(Reply::error(format_args!("ERR {error}")));
        }
        let mut changes = vec![(setting_of(&self.name), Some(user.describe()))];
        if self.name == DEFAULT {
            let password = user.passwords().next().map(|hash| format!("#{hash}"));
            let password = password.unwrap_or_default().into_bytes();
            changes.push(("requirepass".to_owned(), Some(password)));
        }
        Ok((changes, version))
    }

    /// Applies the rules to the latest version of the user.
    pub async fn apply(&self, host: &impl Host, shards: u32, users: &Users) -> Reply<'static> {
        for _ in 0..ATTEMPTS {
            let (changes, version) = match self.resolve(users) {
                Ok(resolved) => resolved,
                Err(refusal) => return refusal,
            };
            if let Some(reply) = change_at(host, shards, Some(version), &changes).await {
                return reply;
            }
        }
        refusals::text("ERR too many concurrent changes of users; try again")
    }
}
