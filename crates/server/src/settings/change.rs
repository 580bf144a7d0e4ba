//! How the settings of the cluster are changed, from any node.
//!
//! 1. Shard 0 decides, with an entry of its log: all changes or none.
//! 2. The other nodes that can be reached are told, and every other shard takes what matters to its data into its own log.
//! 3. Once all have answered the client has its reply: whatever it does next, on any node, finds the change in force.
//!
//! Who cannot be reached learns of it later, as [`runtime::Store::hear_settings`] tells.

use std::rc::Rc;

use base::{Db, ShardId};
use commands::Reply;
use commands::settings::{ADOPT, CONFIGURE, IF_VERSION, NOTHING, text};
use keyspace::Settings;
use runtime::{Commands, Core, Store};

use crate::batch::Batch;
use crate::buffers::Buffers;
use crate::refusals;

/// What another node is told begins with this, where questions about publish and subscribe have their numbers.
const TOLD: u8 = 64;

/// Settings that are to change together: each with what it is to be, or to be forgotten.
pub(crate) type Changes = Vec<(String, Option<Vec<u8>>)>;

/// Changes settings for the whole cluster.
pub(crate) async fn change(core: Rc<Core>, changes: Changes) -> Reply<'static> {
    let changed = change_at(core, None, changes).await;
    changed.expect("whatever they were, they change")
}

/// The same if the settings still are those of a version; none if they are not, and newer ones are known by then.
pub(crate) async fn change_at(
    core: Rc<Core>,
    version: Option<u64>,
    changes: Changes,
) -> Option<Reply<'static>> {
    let store = core.store();
    let shards = u32::try_from(store.shards()).unwrap_or(u32::MAX);
    if shards == 0 {
        return Some(refusals::no_shards(&store.why_not()));
    }
    let settings = match decide(&core, version, &changes).await {
        Ok(Decided::Changed(settings)) => settings,
        Ok(Decided::Outdated(settings)) => {
            store.hear_settings(settings);
            return None;
        }
        Err(refusal) => return Some(refusal),
    };
    let mut news = vec![TOLD];
    settings.encode(&mut news);
    let others = store.ask_others(&news);
    let of_data = settings.of_data();
    let is_of_data = settings.data_version() == settings.version();
    store.hear_settings(settings);
    if shards > 1 && is_of_data {
        let mut encoded = Vec::new();
        of_data.encode(&mut encoded);
        let (mut batch, buffers) = (Batch::default(), Buffers::default());
        batch.prepare(shards);
        let args = [ADOPT.spec.name.as_bytes(), &encoded];
        for shard in (1..shards).map(ShardId) {
            batch.push(shard, &ADOPT, Db::default(), &args, &buffers);
        }
        // A shard that has no leader now adopts them from its next one.
        batch.submit(&core).await;
    }
    others.await;
    Some(Reply::Ok)
}

/// What shard 0 says to changes, with all settings as they are then.
enum Decided {
    Changed(Settings),
    /// They were made of other settings than there are.
    Outdated(Settings),
}

/// Has shard 0 make the changes, with a version if the settings must have that.
async fn decide(
    core: &Core,
    version: Option<u64>,
    changes: &Changes,
) -> Result<Decided, Reply<'static>> {
    let texts = changes.iter().map(|(_, to)| match to {
        Some(to) => text(to),
        None => NOTHING.to_vec(),
    });
    let texts: Vec<Vec<u8>> = texts.collect();
    let mut args = vec![CONFIGURE.spec.name.as_bytes()];
    let version = version.map(|version| text(version.to_string().as_bytes()));
    if let Some(version) = &version {
        args.extend([IF_VERSION.as_bytes(), version]);
    }
    for ((name, _), text) in changes.iter().zip(&texts) {
        args.extend([name.as_bytes(), text]);
    }
    let mut commands = Commands::default();
    commands.push(&CONFIGURE, Db::default(), &args);
    let response = core.submit(0, commands).await;
    let replies = response.outcome.map_err(refusals::reply)?;
    let decode = |all: &[u8]| Settings::decode(all).map_err(Reply::error);
    match replies.into_iter().next() {
        Some(Reply::Bulk(all)) => decode(&all).map(Decided::Changed),
        Some(Reply::Array(all)) => match all.as_slice() {
            [Reply::Bulk(all)] => decode(all).map(Decided::Outdated),
            _ => Err(Reply::Null),
        },
        refusal => Err(refusal.unwrap_or(Reply::Null)),
    }
}

/// Whether another node tells of settings; they hold here from now on.
pub(crate) fn hear(question: &[u8], store: &Store) -> bool {
    let Some((&TOLD, settings)) = question.split_first() else {
        return false;
    };
    if let Ok(settings) = Settings::decode(settings) {
        store.hear_settings(settings);
    }
    true
}
