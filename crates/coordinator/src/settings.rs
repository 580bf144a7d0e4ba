//! Changes of cluster-wide settings and users, from any node.
//!
//! 1. One entry in shard 0's log makes all of the changes or none.
//! 2. The new settings go to every connected node, and every other shard logs those that affect data. Nodes that have the previous version
//!    get only the changes, and from format 5 on so do shards.
//! 3. Then the client gets its reply, so its next command finds the change in force on any node.
//!
//! A node or shard that was not reached gets them later, through the cluster map.

use base::{Feature, ShardId};
use engine::Reply;
use engine::settings::{ADOPT, CONFIGURE, IF_VERSION, NOTHING, OR_IF_TEXT, text};
use keyspace::Settings;

use crate::acl::{DEFAULT, User, Users, setting_of};
use crate::futures::join_all;
use crate::host::{Host, META, call};
use crate::message::{Message, encode_done};
use crate::refusals;
use crate::replicas::Replicas;

/// The limit of attempts to change a user while other clients change settings.
const ATTEMPTS: u32 = 100;

/// Names with their new values; `None` removes one.
pub type Changes = Vec<(String, Option<Vec<u8>>)>;

/// Changes settings in a cluster of `shards`, at least 1. `known` are this node's current settings.
pub async fn change(
    host: &impl Host,
    shards: u32,
    known: &Settings,
    changes: &Changes,
) -> Reply<'static> {
    // A change against a known version is tried first, because it avoids sending all settings.
    if let Some(reply) = change_at(host, shards, Some(known), changes).await {
        return reply;
    }
    let changed = change_at(host, shards, None, changes).await;
    changed.expect("no version was required")
}

/// As [`change`], but returns `None` if the settings are no longer `base`; this node knows the newer ones by then.
pub async fn change_at(
    host: &impl Host,
    shards: u32,
    base: Option<&Settings>,
    changes: &Changes,
) -> Option<Reply<'static>> {
    change_if(host, shards, base, None, changes).await
}

/// As [`change_at`]. If `former` is given, the change also applies when the settings have moved past `base`, provided that the first
/// setting in `changes` still has that value.
async fn change_if(
    host: &impl Host,
    shards: u32,
    base: Option<&Settings>,
    former: Option<Vec<u8>>,
    changes: &Changes,
) -> Option<Reply<'static>> {
    let version = base.map(|base| (IF_VERSION, text(base.version().to_string().as_bytes())));
    let of_data = changes.iter().filter(|it| Settings::is_of_data(&it.0));
    let of_data = of_data.flat_map(|(name, value)| {
        [
            name.as_bytes().to_vec(),
            value.as_deref().map_or(NOTHING.to_vec(), text),
        ]
    });
    let condition = version.into_iter().chain(former.map(|it| (OR_IF_TEXT, it)));
    let changes = changes
        .iter()
        .map(|(name, value)| (&**name, value.as_deref()));
    let changes: Vec<_> = changes.collect();
    let texts = changes
        .iter()
        .map(|(name, value)| (*name, value.map_or(NOTHING.to_vec(), text)));
    let pairs: Vec<_> = condition.chain(texts).collect();
    let args: Vec<&[u8]> = pairs
        .iter()
        .flat_map(|(name, value)| [name.as_bytes(), value])
        .collect();
    let (reply, is_outdated) = match call(host, META, &CONFIGURE, &args).await {
        Reply::Array(mut current) => (current.pop()?, true),
        reply => (reply, false),
    };
    let (settings, brief) = match (reply, base) {
        (Reply::Bulk(encoded), _) => (Settings::decode(&encoded), None),
        (Reply::Ok, Some(base)) => (
            base.changed(&changes)
                .map_err(|_| "this node's settings differ from the cluster's"),
            Some(Message::SettingsChange(base.version(), changes)),
        ),
        (reply, _) => return Some(reply),
    };
    let settings = match settings {
        Ok(settings) => settings,
        Err(error) => return Some(Reply::error(format_args!("ERR {error}"))),
    };
    host.adopt_settings(settings.clone());
    if is_outdated {
        return None;
    }
    let (whole, is_brief) = (|| Message::Settings(settings.encoded()), brief.is_some());
    let message = brief.unwrap_or_else(whole).encode();
    let others = host.broadcast(&message);
    if settings.data_version() == settings.version() {
        let delta = base
            .filter(|_| is_brief && host.has_feature(Feature::ManyIndexes))
            .map(|base| {
                let versions =
                    [base, &settings].map(|it| it.data_version().to_string().into_bytes());
                Vec::from_iter(versions.into_iter().chain(of_data))
            });
        update_shards(host, shards, &settings, delta.as_deref()).await;
    }
    if others.await.iter().any(|it| *it != encode_done(true)) && is_brief {
        host.broadcast(&whole().encode()).await;
    }
    Some(Reply::Ok)
}

/// Sends the settings that affect data to the other shards. `delta` has the arguments of [`ADOPT`] for a shard with the previous version.
async fn update_shards(
    host: &impl Host,
    shards: u32,
    settings: &Settings,
    delta: Option<&[Vec<u8>]>,
) {
    let mut behind = Vec::from_iter((1..shards).map(ShardId));
    if let Some(delta) = delta {
        let args = Vec::from_iter(delta.iter().map(Vec::as_slice));
        let lags =
            async |shard| (call(host, shard, &ADOPT, &args).await == Reply::Null).then_some(shard);
        let lagging = join_all(behind.into_iter().map(&lags)).await;
        behind = lagging.into_iter().flatten().collect();
    }
    if !behind.is_empty() {
        let of_data = settings.of_data();
        let args = [of_data.encoded().as_slice()];
        join_all(behind.iter().map(|shard| call(host, *shard, &ADOPT, &args))).await;
    }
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
    /// The resulting changes, and the settings that they are based on.
    ///
    /// # Errors
    /// The reply to an invalid rule.
    pub fn resolve(&self, users: &Users) -> Result<(Changes, Settings), Reply<'static>> {
        let (user, base) = users.get_with_settings(&self.name);
        let mut user = match user {
            Some(user) => User::clone(&user),
            None => User::new(&self.name, self.all_channels, users.catalog),
        };
        let rules: Vec<&[u8]> = self.rules.iter().map(Vec::as_slice).collect();
        if let Err(error) = user.apply(&rules, self.all_channels) {
            return Err(Reply::error(format_args!("ERR {error}")));
        }
        let mut changes = vec![(setting_of(&self.name), Some(user.describe()))];
        if self.name == DEFAULT && rules.iter().any(|it| User::sets_passwords(it)) {
            let password = user.passwords().next().map(|hash| format!("#{hash}"));
            changes.push(users.requirepass(&password.unwrap_or_default()));
        }
        Ok((changes, base))
    }

    /// Applies the rules to the latest version of the user.
    pub async fn apply(
        &self,
        host: &(impl Host + Replicas),
        shards: u32,
        users: &Users,
    ) -> Reply<'static> {
        for _ in 0..ATTEMPTS {
            let (changes, base) = match self.resolve(users) {
                Ok(resolved) => resolved,
                Err(refusal) => return refusal,
            };
            // For most users, only a concurrent change of the same user is a conflict. The default user also depends on the password
            // settings, so it requires all settings to be unchanged.
            let is_alone = self.name != DEFAULT;
            let former = is_alone.then(|| base.get(&changes[0].0).map_or(Vec::new(), text));
            if let Some(reply) = change_if(host, shards, Some(&base), former, &changes).await {
                return reply;
            }
        }
        refusals::text("ERR too many concurrent changes of users; try again")
    }
}

#[cfg(test)]
mod tests;
