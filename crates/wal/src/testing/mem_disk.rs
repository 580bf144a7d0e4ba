//! A disk in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use base::Rng;

use crate::{Disk, DiskFile};

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// A disk in memory. It tracks the synced state of each file and directory, and [`MemDisk::crash`] undoes unsynced changes, as a power cut
/// may.
#[derive(Debug, Default)]
pub struct MemDisk {
    state: Arc<Mutex<State>>,
}

/// An open file of a [`MemDisk`]. It belongs to the process that a crash ends: use of it after
/// [`MemDisk::crash`] fails.
#[derive(Debug)]
pub struct MemFile {
    state: Arc<Mutex<State>>,
    inode: usize,
    /// The number of crashes before it was opened.
    boot: u64,
}

/// The operations that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Creating a file.
    Create,
    /// Writing to a file, or changing its length.
    Write,
    /// Syncing a file or a directory.
    Sync,
    /// Reading from a file.
    Read,
    /// Renaming or removing a file.
    Name,
}

/// A failure to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The kind of operation that fails.
    pub operation: Operation,
    /// The number of such operations that succeed first.
    pub after: u64,
    /// The error to return. A failed write has written nothing. A failed sync has lost the pending data: it can still be read, but a later
    /// sync does not make it durable.
    pub kind: io::ErrorKind,
}

#[derive(Clone, Debug, Default)]
struct State {
    inodes: Vec<Inode>,
    /// The inode of each path: now, and durably.
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    /// Changes of names that are not durable, oldest first; each takes effect as a whole.
    pending_names: Vec<Vec<(PathBuf, Option<usize>)>>,
    dirs: BTreeSet<PathBuf>,
    faults: Vec<Fault>,
    /// The capacity of the disk; unlimited if `None`.
    size: Option<u64>,
    boot: u64,
    counts: BTreeMap<Operation, u64>,
}

#[derive(Clone, Debug, Default)]
struct Inode {
    now: Vec<u8>,
    durable: Vec<u8>,
    /// Sectors written since the last sync.
    dirty: BTreeSet<usize>,
}

impl MemDisk {
    /// An empty disk.
    pub fn new() -> MemDisk {
        MemDisk::default()
    }

    /// An independent copy of this disk.
    pub fn duplicate(&self) -> MemDisk {
        MemDisk {
            state: Arc::new(Mutex::new(self.lock().clone())),
        }
    }

    /// Simulates a power cut. The seed decides which unsynced sectors and name changes survive. Open files become unusable, and pending
    /// faults are cleared.
    pub fn crash(&self, seed: u64) {
        let mut random = Rng::new(seed);
        let state = &mut *self.lock();
        state.boot += 1;
        state.faults.clear();
        // One in four crashes keeps everything or nothing.
        let odds = match random.draw() % 8 {
            0 => 0,
            1 => 100,
            other => other * 14,
        };
        for inode in &mut state.inodes {
            inode.settle(|| random.draw() % 100 < odds);
        }
        for change in std::mem::take(&mut state.pending_names) {
            if random.draw() % 100 < odds {
                for (path, inode) in change {
                    set_name(&mut state.durable_names, path, inode);
                }
            }
        }
        state.names = state.durable_names.clone();
    }

    /// Ends the process, but not the machine: nothing is lost, yet nothing becomes durable.
    pub fn kill(&self) {
        let state = &mut *self.lock();
        state.boot += 1;
        state.faults.clear();
    }

    /// Schedules the failure of an operation.
    pub fn inject(&self, fault: Fault) {
        self.lock().faults.push(fault);
    }

    /// Cancels all scheduled failures.
    pub fn clear_faults(&self) {
        self.lock().faults.clear();
    }

    /// Sets the free space; `None` for unlimited.
    pub fn set_free_bytes(&self, free: Option<u64>) {
        let mut state = self.lock();
        state.size = free.map(|free| free + state.used());
    }

    /// Sets the capacity; `None` for unlimited.
    pub fn set_size(&self, size: Option<u64>) {
        self.lock().size = size;
    }

    /// How many operations of a kind there were.
    pub fn count(&self, operation: Operation) -> u64 {
        self.lock().counts.get(&operation).copied().unwrap_or(0)
    }

    /// The contents of a file.
    ///
    /// # Panics
    /// If the file does not exist, as do the following methods.
    pub fn contents(&self, path: &Path) -> Vec<u8> {
        let state = self.lock();
        state.inodes[state.names[path]].now.clone()
    }

    /// Replaces the contents of a file, durably.
    pub fn set_contents(&self, path: &Path, bytes: &[u8]) {
        let mut state = self.lock();
        let number = state.names[path];
        let inode = &mut state.inodes[number];
        inode.now = bytes.to_vec();
        inode.durable = bytes.to_vec();
        inode.dirty.clear();
    }

    /// Makes a file with these contents, durably.
    pub fn put(&self, path: &Path, bytes: &[u8]) {
        let mut state = self.lock();
        let inode = state.inodes.len();
        let bytes = bytes.to_vec();
        state.inodes.push(Inode {
            now: bytes.clone(),
            durable: bytes,
            dirty: BTreeSet::new(),
        });
        state.names.insert(path.to_owned(), inode);
        state.durable_names.insert(path.to_owned(), inode);
    }

    /// Inverts the bits of `mask` in a byte of a file, durably, like bit rot.
    pub fn flip(&self, path: &Path, offset: usize, mask: u8) {
        let mut state = self.lock();
        let number = state.names[path];
        let inode = &mut state.inodes[number];
        inode.now[offset] ^= mask;
        if let Some(byte) = inode.durable.get_mut(offset) {
            *byte ^= mask;
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics while holding it")
    }
}

impl Inode {
    /// Keeps the durable data and the dirty sectors that `keep` chooses.
    fn settle(&mut self, mut keep: impl FnMut() -> bool) {
        let mut settled = self.durable.clone();
        if self.now.len() != settled.len() && keep() {
            settled.resize(self.now.len(), 0);
        }
        for sector in std::mem::take(&mut self.dirty) {
            let from = sector * SECTOR_BYTES;
            let to = (from + SECTOR_BYTES).min(self.now.len()).min(settled.len());
            if from < to && keep() {
                settled[from..to].copy_from_slice(&self.now[from..to]);
            }
        }
        self.now = settled.clone();
        self.durable = settled;
    }
}

impl State {
    fn begin(&mut self, operation: Operation) -> io::Result<()> {
        *self.counts.entry(operation).or_default() += 1;
        let mut failure = None;
        self.faults.retain_mut(|fault| {
            if fault.operation != operation || failure.is_some() {
                return true;
            }
            if fault.after > 0 {
                fault.after -= 1;
                return true;
            }
            failure = Some(fault.kind);
            false
        });
        failure.map_or(Ok(()), |kind| Err(kind.into()))
    }

    fn change_names(&mut self, change: Vec<(PathBuf, Option<usize>)>) {
        for (path, inode) in &change {
            set_name(&mut self.names, path.clone(), *inode);
        }
        self.pending_names.push(change);
    }

    fn grow(&mut self, inode: usize, length: usize) -> io::Result<()> {
        let before = self.inodes[inode].now.len();
        let growth = length.saturating_sub(before) as u64;
        match growth > self.free() {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        }
    }

    fn used(&self) -> u64 {
        let lengths = self
            .names
            .values()
            .map(|&inode| self.inodes[inode].now.len());
        lengths.sum::<usize>() as u64
    }

    fn free(&self) -> u64 {
        let free = |size: u64| size.saturating_sub(self.used());
        self.size.map_or(u64::MAX, free)
    }
}

fn set_name(names: &mut BTreeMap<PathBuf, usize>, path: PathBuf, inode: Option<usize>) {
    match inode {
        Some(inode) => names.insert(path, inode),
        None => names.remove(&path),
    };
}

fn found(state: &State, path: &Path) -> io::Result<usize> {
    state
        .names
        .get(path)
        .copied()
        .ok_or_else(|| io::ErrorKind::NotFound.into())
}

impl Disk for MemDisk {
    type File = MemFile;

    fn open(&self, path: &Path) -> io::Result<MemFile> {
        let state = self.lock();
        let inode = found(&state, path)?;
        Ok(MemFile {
            state: Arc::clone(&self.state),
            inode,
            boot: state.boot,
        })
    }

    fn create(&self, path: &Path) -> io::Result<MemFile> {
        let mut state = self.lock();
        state.begin(Operation::Create)?;
        let inode = state.inodes.len();
        state.inodes.push(Inode::default());
        state.change_names(vec![(path.to_owned(), Some(inode))]);
        Ok(MemFile {
            state: Arc::clone(&self.state),
            inode,
            boot: state.boot,
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.begin(Operation::Name)?;
        let inode = found(&state, from)?;
        state.change_names(vec![(from.to_owned(), None), (to.to_owned(), Some(inode))]);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.begin(Operation::Name)?;
        found(&state, path)?;
        state.change_names(vec![(path.to_owned(), None)]);
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.lock();
        let inside = state.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(inside
            .filter_map(|path| path.file_name()?.to_str().map(str::to_owned))
            .collect())
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.lock().dirs.insert(dir.to_owned());
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.begin(Operation::Sync)?;
        let (settled, pending) = std::mem::take(&mut state.pending_names)
            .into_iter()
            .partition::<Vec<_>, _>(|change| change[0].0.parent() == Some(dir));
        state.pending_names = pending;
        for (path, inode) in settled.into_iter().flatten() {
            set_name(&mut state.durable_names, path, inode);
        }
        Ok(())
    }

    fn free_bytes(&self, _dir: &Path) -> io::Result<u64> {
        Ok(self.lock().free())
    }
}

impl MemFile {
    fn lock(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state.lock().expect("nobody panics while holding it");
        if state.boot == self.boot {
            Ok(state)
        } else {
            Err(io::Error::other(
                "the process that opened this file is dead",
            ))
        }
    }
}

impl DiskFile for MemFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut state = self.lock()?;
        state.begin(Operation::Read)?;
        let bytes = &state.inodes[self.inode].now;
        let from = usize::try_from(offset)
            .unwrap_or(usize::MAX)
            .min(bytes.len());
        let count = buffer.len().min(bytes.len() - from);
        buffer[..count].copy_from_slice(&bytes[from..from + count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.lock()?;
        state.begin(Operation::Write)?;
        let from = offset as usize;
        let to = from + bytes.len();
        state.grow(self.inode, to)?;
        let inode = &mut state.inodes[self.inode];
        if inode.now.len() < to {
            inode.now.resize(to, 0);
        }
        inode.now[from..to].copy_from_slice(bytes);
        inode
            .dirty
            .extend(from / SECTOR_BYTES..to.div_ceil(SECTOR_BYTES));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.lock()?;
        let result = state.begin(Operation::Sync);
        let inode = &mut state.inodes[self.inode];
        let dirty = std::mem::take(&mut inode.dirty);
        result?;
        inode.durable.resize(inode.now.len(), 0);
        for sector in dirty {
            let from = sector * SECTOR_BYTES;
            let to = (from + SECTOR_BYTES).min(inode.now.len());
            if from < to {
                inode.durable[from..to].copy_from_slice(&inode.now[from..to]);
            }
        }
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        let state = self.lock()?;
        Ok(state.inodes[self.inode].now.len() as u64)
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        let mut state = self.lock()?;
        state.begin(Operation::Write)?;
        state.grow(self.inode, length as usize)?;
        state.inodes[self.inode].now.resize(length as usize, 0);
        Ok(())
    }
}
