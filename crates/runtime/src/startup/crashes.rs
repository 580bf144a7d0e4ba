//! Detects a log entry that crashes the process at every start.
//!
//! For each shard, the file `applying` names the slow entry that is being applied, or the entry that caused a panic. The file is never
//! synced, because it only has to outlive the process. If it cannot be written, only the diagnostic message is lost.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use base::ShardId;
use shard::Applying;
use tracing::{debug, error};

/// The length of each shard's line in the file. A line holds a state, the entry's index, the number of earlier crashes in that entry, and
/// the entry's commands. The state is `applying` while the entry runs, and `stopped` once a later start has counted the crash.
const LINE_BYTES: usize = 256;

/// The file `applying`, and the crashes that it recorded before this start.
pub(crate) struct Crashes {
    file: Option<File>,
    /// For each shard, the index of the entry in which earlier processes crashed, and the number of those crashes.
    earlier: BTreeMap<ShardId, (u64, u32)>,
}

impl Crashes {
    /// Reads the file that the previous process has left, and logs each entry that has caused more than one crash.
    pub(crate) fn open(data_dir: &Path) -> Crashes {
        let (mut options, mut bytes) = (OpenOptions::new(), Vec::new());
        options.read(true).write(true).create(true).mode(0o600);
        let file = (options.open(data_dir.join("applying")))
            .and_then(|mut file| file.read_to_end(&mut bytes).map(|_| file))
            .inspect_err(|error| debug!(%error, "cannot open the file `applying`"));
        let mut crashes = Crashes {
            file: file.ok(),
            earlier: BTreeMap::new(),
        };
        for (shard, line) in (0..).map(ShardId).zip(bytes.chunks(LINE_BYTES)) {
            let Some((is_new, index, count, commands)) = parse(line) else {
                continue;
            };
            let count = count + u32::from(is_new);
            crashes.earlier.insert(shard, (index, count));
            crashes.write(shard, &format!("stopped {index} {count} {commands}"));
            if is_new && count > 1 {
                error!(
                    shard = shard.0,
                    index,
                    commands,
                    "this node has ended {count} times while applying log entry {index} of shard {}, and applies it again now. \
                     If it ran out of memory, start it with a higher limit and run SAVE; the limit can then be lowered again. If \
                     the other nodes have applied the entry, move this node's data directory aside and start it as its own \
                     replacement. See docs/operations.md",
                    shard.0
                );
            }
        }
        crashes
    }

    /// Installs a panic hook that records the entry which the panicking thread is applying.
    pub(crate) fn follow_panics(self: &Arc<Crashes>) {
        let (crashes, next) = (Arc::downgrade(self), std::panic::take_hook());
        std::panic::set_hook(Box::new(move |panic| {
            if let Some((crashes, entry)) = crashes.upgrade().zip(Applying::on_this_thread())
                && !crashes.has_begun(&entry)
            {
                crashes.begin(&entry);
            }
            next(panic);
        }));
    }

    /// Runs `apply`, which applies the remaining commands of a slow entry. The file names the entry meanwhile, in case the process crashes.
    pub(crate) fn around<R>(&self, entry: &Applying, apply: impl FnOnce() -> R) -> R {
        self.begin(entry);
        let result = apply();
        self.write(entry.shard, "");
        result
    }

    /// Clears the file, because the process is about to exit cleanly, even if it is still applying an entry.
    pub(crate) fn clear(&self) {
        if let Some(Err(error)) = self.file.as_ref().map(|file| file.set_len(0)) {
            debug!(%error, "cannot clear the file `applying`");
        }
    }

    /// Whether the file already names this entry as being applied. The panic hook then keeps that line, which lists the entry's commands.
    fn has_begun(&self, entry: &Applying) -> bool {
        let (mut line, offset) = ([0; LINE_BYTES], entry.shard.0 as usize * LINE_BYTES);
        (self.file.as_ref())
            .is_some_and(|file| file.read_exact_at(&mut line, offset as u64).is_ok())
            && parse(&line).is_some_and(|(is_new, index, ..)| is_new && index == entry.index)
    }

    fn begin(&self, entry: &Applying) {
        let Applying {
            shard,
            index,
            commands,
        } = entry;
        let earlier = self.earlier.get(shard).filter(|(at, _)| at == index);
        let count = earlier.map_or(0, |(_, count)| *count);
        self.write(*shard, &format!("applying {index} {count} {commands}"));
    }

    fn write(&self, shard: ShardId, text: &str) {
        let width = LINE_BYTES - 1;
        let (line, offset) = (
            format!("{text:width$.width$}\n"),
            shard.0 as usize * LINE_BYTES,
        );
        if let Some(file) = &self.file
            && let Err(error) = file.write_all_at(line.as_bytes(), offset as u64)
        {
            debug!(%error, "cannot write the file `applying`");
        }
    }
}

/// Parses a line: whether the previous process crashed in the entry, the entry's index, the number of earlier crashes, and its commands.
fn parse(line: &[u8]) -> Option<(bool, u64, u32, &str)> {
    let mut fields = std::str::from_utf8(line).ok()?.splitn(4, ' ');
    let (state, index, count) = (fields.next()?, fields.next()?, fields.next()?);
    let count = count.parse::<u16>().ok()?.into();
    Some((
        state == "applying",
        index.parse().ok()?,
        count,
        fields.next()?.trim_end(),
    ))
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;
    use std::time::Duration;

    use base::{NodeId, ReplicaId, Timestamp};
    use engine::log::BatchHeader;
    use keyspace::ShardState;
    use shard::{Config, Recovery};
    use wal::Body;

    use super::*;

    /// Replays entry 1 of shard 0, which holds a command that does not exist.
    fn panic_in_an_entry() {
        let config = Config {
            shard: ShardId(0),
            replica: ReplicaId(1),
            node: NodeId(1),
            heartbeat: Duration::from_secs(1),
            election: Duration::from_secs(5),
            patience: Duration::from_secs(5),
            seed: 1,
            lease: true,
        };
        let (term, index, mut payload) = (1, 1, Vec::new());
        BatchHeader::new(Timestamp::ZERO, 0).encode(&mut payload);
        payload.extend([0xff, 0x7f, 0, 0]);
        let replayed = catch_unwind(|| {
            let (mut recovery, payload) =
                (Recovery::unfilled(config, ShardState::new(1)), &payload);
            recovery.record(&Body::Entry {
                term,
                index,
                payload,
            })?;
            recovery.record(&Body::HardState {
                term,
                vote: 0,
                commit: index,
            })
        });
        assert!(replayed.is_err());
    }

    #[test]
    fn only_crashes_in_the_same_entry_add_up() {
        let dir = tempfile::tempdir().unwrap();
        let start = || Arc::new(Crashes::open(dir.path()));
        let counted = |crashes: &Crashes| crashes.earlier.get(&ShardId(0)).copied();
        for count in 1..=2 {
            let crashes = start();
            crashes.follow_panics();
            panic_in_an_entry();
            drop(crashes);
            assert_eq!(counted(&start()), Some((1, count)));
        }
        let other = Applying {
            shard: ShardId(0),
            index: 2,
            commands: "SORT, SET".into(),
        };
        start().begin(&other);
        assert_eq!(counted(&start()), Some((2, 1)));
        start().around(&other, || ());
        assert_eq!(counted(&start()), None);
        let stopped = start();
        stopped.begin(&other);
        stopped.clear();
        assert_eq!(counted(&start()), None);

        let (crashes, slow) = (start(), Applying { index: 1, ..other });
        crashes.follow_panics();
        crashes.begin(&slow);
        panic_in_an_entry();
        let noted = std::fs::read_to_string(dir.path().join("applying")).unwrap();
        assert_eq!(noted.trim_end(), "applying 1 0 SORT, SET");
    }
}
