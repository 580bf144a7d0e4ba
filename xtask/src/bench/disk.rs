//! Disk space and write amplification of one node. Every round starts fresh servers.

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;

use anyhow::{Result, ensure};

use super::comparison::Comparison;
use super::load;
use super::machine::written_bytes;
use super::results::{Metric, Unit, select};
use super::sides::{Layout, SNAPSHOT_PERIOD, Side, wait_until};
use super::table::thousands;
use crate::servers::Fsync;

const KEYS: u64 = 200_000;
const KEY_BYTES: u64 = 16;
const VALUE_BYTES: u64 = 1000;
/// How often each key is set: enough to compact the log more than once.
const PASSES: u32 = 5;
/// Values repeat only after 4 MB, which is beyond the window of a fast compressor.
const DISTINCT_VALUES: u64 = 4000;

/// An empty node, a filled one, and one whose keys are overwritten.
pub(super) fn run(comparison: &mut Comparison<'_>) -> Result<()> {
    let bench = comparison.bench;
    let keys = bench.keys(KEYS);
    comparison.conditions = format!(
        "fsync everysec, and the peers rewrite their AOF. {} keys of {KEY_BYTES} bytes are set {PASSES} times to \
         {VALUE_BYTES} random letters.",
        thousands(keys)
    );
    let values = random_values();
    let data_bytes = (keys * (KEY_BYTES + VALUE_BYTES)) as f64;
    let series = comparison.rounds(comparison.programs, |program| {
        let side = Side::start(bench, program, Layout::Logged(Fsync::EverySecond))?;
        let node = side.leader()?;
        let empty = allocated_at_rest(&side)?;
        let written_before = written_bytes(node.pid())?;
        let mut values = values.iter().cycle();
        let mut sizes = Vec::new();
        for _ in 0..PASSES {
            let pairs = (0..keys).zip(&mut values);
            load::send(
                node,
                pairs.map(|(key, value)| format!("SET key:{key:012} {value}")),
            )?;
            sizes.push(allocated_at_rest(&side)? / data_bytes);
        }
        let written = written_bytes(node.pid())? - written_before;
        ensure!(written > 0, "the file system does not count writes");
        Ok([
            empty / f64::from(1 << 20),
            sizes[0],
            sizes.into_iter().fold(0.0, f64::max),
            written as f64 / (f64::from(PASSES) * data_bytes),
        ])
    })?;
    let rows = [
        ("disk use of an empty node", Unit::Mebibytes),
        ("disk use per byte of data, first pass", Unit::Factor),
        ("disk use per byte of data, worst pass", Unit::Factor),
        ("bytes written per byte stored", Unit::Factor),
    ];
    for (index, (name, unit)) in rows.into_iter().enumerate() {
        comparison.add(Metric::new(name, unit), select(&series, index));
    }
    Ok(())
}

/// The load generator repeats one value, which would compress to nothing.
fn random_values() -> Vec<String> {
    let random = RandomState::new();
    let letter = |position| char::from(b'a' + (random.hash_one(position) % 26) as u8);
    (0..DISTINCT_VALUES)
        .map(|value| (0..VALUE_BYTES).map(|at| letter((value, at))).collect())
        .collect()
}

/// The bytes of a side's files, once they have not changed in size for a snapshot period.
fn allocated_at_rest(side: &Side) -> Result<f64> {
    let mut bytes = allocated_bytes(side.directory.path())?;
    wait_until("the disk use is steady", || {
        thread::sleep(SNAPSHOT_PERIOD);
        side.settle()?;
        let before = std::mem::replace(&mut bytes, allocated_bytes(side.directory.path())?);
        Ok(bytes == before)
    })?;
    Ok(bytes as f64)
}

/// The blocks of all files under a path, in bytes: preallocated space counts, and holes do not. A file that the server removes
/// meanwhile counts as empty.
pub(super) fn allocated_bytes(path: &Path) -> io::Result<u64> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        Ok(metadata) if metadata.is_dir() => fs::read_dir(path)?
            .map(|entry| allocated_bytes(&entry?.path()))
            .sum(),
        metadata => Ok(metadata?.blocks() * 512),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_files_count_and_holes_do_not() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("wal/segment");
        fs::create_dir(path.parent().unwrap()).unwrap();
        fs::write(&path, random_values().concat()).unwrap();
        let file = fs::File::options().write(true).open(path).unwrap();
        file.set_len(1 << 30)
            .and_then(|()| file.sync_all())
            .unwrap();
        let bytes = allocated_bytes(home.path()).unwrap();
        assert!((2_000_000..16_000_000).contains(&bytes), "{bytes}");
    }
}
