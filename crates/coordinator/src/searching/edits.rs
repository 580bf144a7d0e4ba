//! Runs consecutive `FT` writes of a pipeline together.
//!
//! Each change of definitions is checked against the settings that the earlier ones leave. Then one conditional change of the settings makes
//! all of them, so they share a log entry, its sync, and the messages to the other nodes and shards. Deletions of documents share one check
//! of the definitions, and then run as a pipeline of `UNLINK`.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::Rng;
use engine::Reply;
use engine::settings::FULL;
use keyspace::Settings;

use super::{MayUse, Outcome, Searcher, Stop, Verb};
use crate::cross::{self, TransactionHost};
use crate::refusals;
use crate::settings::Changes;

/// One of the writes that [`run_edits`] runs.
pub enum Edit<'e> {
    /// `FT.DEL`, or a change of an index or alias other than `FT.DROPINDEX DD`.
    Call(Verb, &'e [&'e [u8]], MayUse<'e>),
    /// A validated change of `search-*` settings.
    Configure(&'e Changes),
}

/// Runs writes of which either all or none are `FT.DEL`, and returns their replies. `known` are this node's settings.
pub async fn run_edits(
    host: &impl TransactionHost,
    known: Arc<Settings>,
    seed: u64,
    edits: &[Edit<'_>],
) -> Vec<Reply<'static>> {
    let mut searcher = Searcher::unrestricted(host, known);
    searcher.rng = Rng::new(seed);
    let replies = searcher.edit(edits).await;
    replies.unwrap_or_else(|refusal| vec![refusal; edits.len()])
}

impl<'s, H: TransactionHost> Searcher<'s, H> {
    async fn edit(&mut self, edits: &[Edit<'s>]) -> Result<Vec<Reply<'static>>, Reply<'static>> {
        let attempt = async |it: &mut Self| match edits.first() {
            Some(Edit::Call(Verb::Del, ..)) => Ok(it.delete_all(edits).await),
            _ => it.change_all(edits).await,
        };
        self.with_definitions(true, attempt).await
    }

    async fn change_all(&mut self, edits: &[Edit<'s>]) -> Outcome<Vec<Reply<'static>>> {
        let (base, mut all) = (Arc::clone(&self.known), BTreeMap::new());
        let replies = Vec::from_iter(edits.iter().map(|edit| match self.rehearse(edit) {
            Ok(changes) => {
                all.extend(changes);
                Reply::Ok
            }
            Err(Stop::Reply(refusal) | Stop::Unless(refusal)) => refusal,
        }));
        self.known = base;
        if all.is_empty() {
            return Ok(replies);
        }
        match self.commit(Vec::from_iter(all)).await? {
            Reply::Ok => Ok(replies),
            refusal => Err(Stop::Reply(refusal)),
        }
    }

    /// Makes a change only in the known settings, and returns it.
    fn rehearse(&mut self, edit: &Edit<'s>) -> Outcome<Changes> {
        let changes = match *edit {
            Edit::Call(verb, args, may_use) => {
                self.may_use = may_use;
                self.changes(verb, args)?
            }
            Edit::Configure(changes) => changes.clone(),
        };
        let pairs = changes
            .iter()
            .map(|(name, text)| (&**name, text.as_deref()));
        let changed = self.known.changed(&Vec::from_iter(pairs));
        self.known = Arc::new(changed.map_err(|_| Stop::Reply(FULL))?);
        Ok(changes)
    }

    async fn delete_all(&mut self, edits: &[Edit<'s>]) -> Vec<Reply<'static>> {
        let keys = Vec::from_iter(edits.iter().map(|edit| {
            let Edit::Call(Verb::Del, args, may_use) = *edit else {
                unreachable!("only deletions follow a deletion");
            };
            self.may_use = may_use;
            self.deleted_key(args)
        }));
        let named = keys.iter().flatten().copied();
        let deleted = cross::unlink_each(self.host, self.rng.draw(), named).await;
        let mut deleted = deleted.into_iter();
        Vec::from_iter(keys.into_iter().map(|key| match key {
            // A shard may run writes and drop their replies.
            Ok(_) => (deleted.next()).unwrap_or_else(|| refusals::reply(shard::Refusal::Uncertain)),
            Err(Stop::Reply(reply) | Stop::Unless(reply)) => reply,
        }))
    }
}
