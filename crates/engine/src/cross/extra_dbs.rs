//! `MOVE`, `COPY` and `SWAPDB` with a database beyond the first 16, in a transaction across shards.
//!
//! An increase of `databases` reaches the shards one by one, but a `SWAPDB` must take effect on all of them or none. So a call that names a
//! missing database is staged in a form that always fails, and a shard votes for any other call only once it has the database.

use base::{Db, Feature};
use command_spec::argument::parse_integer;
use command_spec::{Role, Spec, Traits};
use keyspace::Keyspace;

use super::work;

/// A database number that is out of range in every cluster.
pub const NO_DB: &[u8] = b"256";

/// The extra databases among the arguments, with their positions.
pub(super) fn named(spec: &Spec, args: &[&[u8]]) -> impl Iterator<Item = (usize, Db)> {
    let first = match spec.has(Traits::OTHER_DB) || spec.role == Role::SwapDb {
        true => 1 + spec.keys.len(),
        false => args.len(),
    };
    (first..args.len()).filter_map(|at| {
        let db = Db::among(Db::COUNT_MAX, parse_integer(args[at])?)?;
        db.is_extra().then_some((at, db))
    })
}

/// The call with [`NO_DB`] for each database beyond the first `count`; `None` if it names none.
pub fn without_missing_dbs<'a>(
    spec: &Spec,
    args: &[&'a [u8]],
    count: impl Fn() -> usize,
) -> Option<Vec<&'a [u8]>> {
    let mut changed = None;
    for (at, _) in named(spec, args).filter(|(_, db)| usize::from(db.number()) >= count()) {
        changed.get_or_insert_with(|| args.to_vec())[at] = NO_DB;
    }
    changed
}

/// Whether staged commands name a database that this shard does not have yet.
pub(super) fn is_behind(keyspace: &Keyspace, ops: &[u8]) -> bool {
    let mut is_behind = false;
    work::for_each(ops, |command, _, args| {
        is_behind |= without_missing_dbs(&command.spec, args, || keyspace.db_count()).is_some();
    });
    is_behind && keyspace.format().has(Feature::ExtraDatabases)
}
