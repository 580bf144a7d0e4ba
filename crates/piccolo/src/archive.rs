//! Connects the archive of a continuous backup to the subcommands that read it.

use std::io::Write;

use anyhow::{Context, Result};
use backup_store::{Location, Role, Store};
use base::Timestamp;
use cli::backup::{Archive, ArchiveArgs, RestorePoint, Verification};
use runtime::Scratch;
use runtime::archive_reader::{self as read, Point};
use server::StatesFile;

use crate::config::Backup;

/// The store of a node, if it has one.
pub(crate) fn of_node(backup: &Backup) -> Result<Option<Store>> {
    let location = backup.url.as_deref().map(|url| Location {
        url,
        endpoint: backup.endpoint.as_deref(),
        region: backup.region.as_deref(),
        key_file: backup.key_file.as_deref(),
        other_key_files: backup.other_key_file.as_slice(),
    });
    let store = location.map(|it| Store::open(it, Role::Node)).transpose();
    store.map_err(|error| anyhow::anyhow!("[backup]: {error}"))
}

/// See [`cli::backup::Open`].
pub(crate) fn open(args: &ArchiveArgs) -> Result<Box<dyn Archive>> {
    let location = Location {
        url: &args.url,
        endpoint: args.endpoint.as_deref(),
        region: args.region.as_deref(),
        key_file: args.key_file.as_deref(),
        other_key_files: &args.other_key_file,
    };
    let store = Store::open(location, Role::Command)?;
    let selected = None;
    Ok(Box::new(Reader { store, selected }))
}

struct Reader {
    store: Store,
    selected: Option<(Timestamp, Point)>,
}

impl Archive for Reader {
    fn points(&self) -> Result<Vec<RestorePoint>> {
        let points = self.store.block_on(read::points(&self.store))?;
        let points = points.into_iter().map(|it| RestorePoint {
            time: it.name.date(),
            flush: it.name.flush,
            interval_seconds: it.name.interval_seconds,
        });
        Ok(points.collect())
    }

    fn select(&mut self, before: Option<Timestamp>) -> Result<Option<(Timestamp, u64)>> {
        let store = &self.store;
        let Some(listed) = store.block_on(read::select(store, before))? else {
            return Ok(None);
        };
        let (time, point) = (listed.name.time, store.block_on(listed.fetch(store))?);
        let sizes = point.shards.iter().map(|it| it.base.bytes + it.log_bytes);
        let bytes = sizes.sum();
        self.selected = Some((time, point));
        Ok(Some((listed.name.date(), bytes)))
    }

    fn export(
        &self,
        pattern: Option<&[u8]>,
        out: &mut dyn Write,
        progress: &dyn Fn(usize),
    ) -> Result<()> {
        let (time, point) = self.selected.as_ref().context("no point is selected")?;
        let (store, unwritable) = (
            &self.store,
            "cannot write the RDB file or a temporary one (see TMPDIR)",
        );
        let mut file = StatesFile::new(out, pattern).context(unwritable)?;
        for shard in &point.shards {
            let state = store.block_on(read::restore(
                store,
                shard,
                *time,
                &|| Some(Scratch::store()),
                progress,
            ));
            let state = state.with_context(|| {
                format!("cannot restore shard {}; `piccolo backup verify` shows which points are intact", shard.shard.0)
            })?;
            (file.add(shard.shard, shard.position.index, state)).context(unwritable)?;
        }
        file.finish().context(unwritable)
    }

    fn verify(&self, progress: &dyn Fn(usize)) -> Result<Verification> {
        let store = &self.store;
        let verified = store.block_on(read::verify(
            store,
            &|| Some(Scratch::store()),
            progress,
            &mut |_, _| {},
        ))?;
        let faults = verified.faults.into_iter();
        Ok(Verification {
            points: verified.points,
            digests: verified.digests,
            faults: faults.map(|(time, it)| (time, it.to_string())).collect(),
        })
    }
}
