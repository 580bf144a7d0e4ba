//! Reads ahead for job queues such as BullMQ, whose scripts pop an id from a list and then use an undeclared key that ends with it.
//!
//! If that key is cold (on disk), the keys for the next ids in the list are fetched too. No result depends on this.

use base::Db;
use command_spec::argument::is;
use command_spec::{Categories, Command, Reply, Shortcut};
use keyspace::tier::{attempt, peek};
use keyspace::{End, ShardState};

use crate::cold::{first_key, load_whole};

/// The number of ids whose keys are fetched.
const DEPTH: usize = 32;
/// Longer elements are not treated as ids.
const ID_BYTES_MAX: usize = 256;

/// The last element that a script has taken from a list.
pub(super) struct Popped {
    list: Vec<u8>,
    end: End,
    id: Vec<u8>,
}

impl Popped {
    /// Records the element that a call popped or moved; `None` for any other call.
    pub(super) fn of(command: &Command, args: &[&[u8]], reply: &Reply<'_>) -> Option<Box<Popped>> {
        let (spec, Reply::Bulk(id)) = (&command.spec, reply) else {
            return None;
        };
        let end = match spec.shortcut {
            Shortcut::Pop(end) => end,
            _ if !spec.categories.contains(Categories::LIST) || !command.handler.is_write() => {
                return None;
            }
            _ if args.get(3).is_some_and(|from| is(from, "left")) => End::Head,
            _ => End::Tail,
        };
        (1..=ID_BYTES_MAX).contains(&id.len()).then(|| {
            Box::new(Popped {
                list: args[1].to_vec(),
                end,
                id: id.to_vec(),
            })
        })
    }

    /// Reads ahead if a later call uses the cold key of this id.
    pub(super) fn read_ahead(
        &self,
        command: &Command,
        args: &[&[u8]],
        state: &mut ShardState,
        db: Db,
    ) -> Option<()> {
        let key = first_key(command, args)?;
        let prefix = key.strip_suffix(&self.id[..])?;
        state.entry(db, key)?.extent()?;
        let load = || {
            let list = state.list(db, &self.list, state.stamp()).ok()??;
            let ids = (0..DEPTH.min(list.len())).map_while(|at| match self.end {
                End::Head => list.get(at),
                End::Tail => list.get(list.len() - 1 - at),
            });
            Some(load_whole(ids.filter_map(|id| match Reply::from(id) {
                Reply::Bulk(id) if id.len() <= ID_BYTES_MAX => {
                    state.entry(db, &[prefix, &id].concat())
                }
                _ => None,
            })))
        };
        let missed = peek(|| attempt(load).err()).flatten();
        state.tier.read_ahead(&missed.unwrap_or_default());
        Some(())
    }
}
