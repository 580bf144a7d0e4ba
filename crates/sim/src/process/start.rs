//! How a process starts: identity, recovery, and the parts that ship.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::{Incarnation, Lineage, NodeId, ReplicaId, Rng, ShardId};
use engine::log::BatchHeader;
use node::UnsyncedMarker;
use node::dispatch::Driver;
use node::startup::{Dirs, OpenError, Recovered, recover};
use node::{ControlConfig, NodeMemory, Order, SnapshotPolicy, Supervisor};
use wal::testing::MemDisk;
use wal::{Body, Identity, Record, RunId, Wal};

use super::log::NodeLog;
use super::peers::{Peers, address};
use super::snapshots::Tasks;
use super::{Process, Settings};
use crate::clock::MachineClock;
use crate::invariants::Home;
use crate::newer;
use crate::planted::Planted;
use crate::scene::Scene;

/// The folder of a node.
pub(super) fn folder() -> PathBuf {
    PathBuf::from("node")
}

/// Where its log and its snapshots are.
pub(super) fn dirs() -> Dirs {
    Dirs::of(&folder())
}

/// How its log is laid out.
pub(super) fn options() -> wal::Options {
    wal::Options {
        segment_size_bytes: Settings::SEGMENT_BYTES,
    }
}

/// What a node has found on its disk.
pub(super) type Opened = (Recovered<MemDisk>, UnsyncedMarker<MemDisk>);

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Its data cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Its identity or another small file cannot be used.
    #[error(transparent)]
    DataDir(#[from] wal::DataDirError),
    /// Its proposal or map cannot be read or written.
    #[error(transparent)]
    Supervisor(#[from] node::SupervisorError),
    /// There is a log and no identity.
    #[error("there is a log, and no identity")]
    IdentityLost,
}

impl StartError {
    /// Whether the disk was full; it may start later.
    pub fn is_full(&self) -> bool {
        let mut source: Option<&(dyn std::error::Error + 'static)> = Some(self);
        while let Some(error) = source {
            if let Some(error) = error.downcast_ref::<std::io::Error>() {
                return error.kind() == std::io::ErrorKind::StorageFull;
            }
            source = error.source();
        }
        self.to_string().contains("no space for")
    }
}

/// What a process is started with.
pub struct Starting<'s> {
    /// Where.
    pub home: Home,
    /// The disk.
    pub disk: &'s Arc<MemDisk>,
    /// As all nodes have them.
    pub settings: &'s Settings,
    /// What a planted bug lets it remember of another disk.
    pub former: Option<Former>,
    /// How often the machine has lost power.
    pub boot: u32,
}

/// What a node with another disk was, for a planted bug.
#[derive(Clone, Debug)]
pub struct Former {
    /// Who it was.
    pub identity: Identity,
    /// Its replicas.
    pub replicas: Vec<(ShardId, ReplicaId)>,
}

impl Process {
    /// Starts a node.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(
        starting: Starting<'_>,
        clock: &MachineClock,
        scene: &mut Scene,
    ) -> Result<Process, StartError> {
        let Starting {
            home,
            disk,
            settings,
            former,
            boot,
        } = starting;
        let mut settings = settings.clone();
        if scene.patient.has(home.machine) {
            settings.election *= 2;
        }
        let is_newer = scene.newer.has(home.machine);
        if is_newer {
            newer::segments(disk, &dirs().log);
        }
        let mut chance = Rng::new(scene.chance.draw());
        let now = clock.moment(scene.now());
        let known = Identity::load(&**disk, &folder())?;
        if known.is_none() && Wal::exists(&**disk, &dirs().log).map_err(OpenError::from)? {
            return Err(StartError::IdentityLost);
        }
        let mut run = [0; 20];
        run[..8].copy_from_slice(&chance.draw().to_le_bytes());
        let fresh = Identity {
            node: NodeId(chance.draw() | 1),
            run: RunId(run),
            incarnation: Incarnation(0),
            cluster: None,
            lineage: Lineage::default(),
        };
        let former_identity = former.as_ref().map(|former| former.identity.clone());
        let mut identity = known.clone().or(former_identity).unwrap_or(fresh);
        identity.incarnation.0 += 1;
        identity.lineage = identity.lineage.next(|| chance.draw() | 1);
        identity.store(&**disk, &folder())?;
        if known.is_none() && former.is_some() {
            node::startup::join(disk, &dirs(), options())?;
        }
        let name = format!("m{}", home.machine.0);
        let config = ControlConfig {
            local: cluster_map::Founder {
                node: identity.node,
                incarnation: identity.incarnation,
                lineage: identity.lineage,
                name: name.clone(),
                address: address(home.machine).to_string(),
                redis: format!("m{}:6379", home.machine.0),
                version: "sim".into(),
                formats: newer::formats(is_newer, settings.oldest_format),
                zone: home
                    .machine
                    .0
                    .checked_rem(settings.zones)
                    .map(|zone| format!("z{zone}")),
            },
            hosts: settings.hosts.iter().map(ToString::to_string).collect(),
            shards: settings.shards,
            replicas: settings.replicas,
            down_after: settings.down_after,
            verify_interval: settings.verify_interval,
            election: settings.election,
            places_libraries: false,
            listens_first: match home.disk {
                0 => Duration::ZERO,
                _ => ControlConfig::LISTENING,
            },
            seed: chance.draw(),
            key: cluster_map::ClusterKey {
                bytes: [home.machine.0 | 0x80; 16],
            },
        };
        let known = Arc::default();
        let supervisor = Supervisor::open(
            Arc::clone(disk),
            folder(),
            options(),
            identity.clone(),
            config,
            Arc::clone(&known),
            now,
        )?;
        let peer_config = peer::Config {
            hosts: settings.hosts.clone(),
            heartbeat: settings.heartbeat,
            secret: None,
            keyring: None,
            tls: None,
        };
        let local = peer::LocalNode {
            node_id: identity.node,
            run_nonce: chance.draw(),
            incarnation: identity.incarnation,
            lineage: identity.lineage,
            cluster_id: identity.cluster,
            name,
            advertised: address(home.machine),
            version: "sim".into(),
        };
        let started = match scene.has(Planted::AnswerToPreviousProcess) {
            true => base::Timestamp::ZERO,
            false => now.wall,
        };
        let mut port = super::host::Port::new(identity.node, started, &known);
        if settings.has_archive {
            port.set_archive();
        }
        port.wire.lock().loses_broadcasts = !settings.has_calls;
        let mut process = Process {
            home,
            disk: Arc::clone(disk),
            settings: settings.clone(),
            peers: Peers::start(home.machine, home.process, is_newer, &peer_config, local),
            supervisor,
            front: super::FrontEnd::new(port, settings.lone_follower_reads),
            known,
            log: None,
            shards: BTreeMap::new(),
            due: BTreeSet::new(),
            next_turns: BTreeMap::new(),
            tasks: None,
            snapshots: None,
            tiering: None,
            wanted_snapshots: BTreeSet::new(),
            former_replicas: former.map_or(Vec::new(), |former| former.replicas),
            started: None,
            resize: super::resize::ResizeDriver::default(),
            control_inputs: VecDeque::new(),
            clock_limits: node::ClockLimits::NONE,
            changes_told: None,
            tick_delay: Duration::ZERO,
            next_tick: now.monotonic + chance.between(Duration::ZERO, settings.heartbeat / 2),
            next_second: now.monotonic,
            ticks: 0,
            was_full_at: None,
            fsync: settings.storage.draw_fsync(&mut chance),
            boot,
            alarm: None,
            alarms: 0,
            stopping: None,
            doom: None,
            admin_answer: None,
            paused: Duration::ZERO,
            halted: None,
            job_gate: node::JobGate::default(),
            opened: None,
            chance,
        };
        if settings.has_archive {
            process.start_archiver();
        }
        if settings.has_pubsub {
            process.start_pubsub();
        }
        if identity.cluster.is_some() {
            process.start_shards(clock, scene)?;
        }
        process.work(clock, scene);
        Ok(process)
    }

    /// Opens log and snapshots.
    fn open(&mut self, clock: &MachineClock, scene: &mut Scene) -> Result<Box<Opened>, OpenError> {
        let settings = self.settings.clone();
        let node = self.identity().node;
        let chance = &mut self.chance;
        let mut now = clock.monotonic(scene.now());
        if scene.has(Planted::VotesAtOnce) {
            now = now.saturating_sub(10 * settings.election);
        }
        let temperature = crate::plan::Temperature::of(self.home.machine, settings.cold_machine);
        let tiering = super::tiering::settings(temperature, chance);
        let mut recovered = recover(
            &self.disk,
            &dirs(),
            (options(), tiering),
            now,
            &mut |shard, replica| shard::Config {
                shard,
                replica,
                node,
                heartbeat: settings.heartbeat,
                election: settings.election,
                patience: settings.patience,
                seed: chance.draw(),
                lease: settings.lease,
            },
            &mut |_| {},
            &mut |_, rest| rest(),
        )?;
        if let Some(torn) = &recovered.log.torn {
            let (machine, bytes) = (self.home.machine, torn.lost_bytes);
            scene.note(|| format!("m{} cut a torn tail of {bytes} bytes", machine.0));
        }
        let boot = self.boot.to_string();
        let suspects = match scene.planted {
            Some(Planted::VotesWithLostTail | Planted::ClampedCommit) => &mut [],
            _ => &mut recovered.replicas[..],
        };
        let marker = UnsyncedMarker::place(&self.disk, &dirs(), suspects, self.fsync, Some(&boot))?;
        Ok(Box::new((recovered, marker)))
    }

    /// Brings the replicas up, unless they must wait.
    pub(super) fn start_shards(
        &mut self,
        clock: &MachineClock,
        scene: &mut Scene,
    ) -> Result<(), OpenError> {
        let settings = self.settings.clone();
        let mut opened = match self.opened.take() {
            Some(opened) => opened,
            None => self.open(clock, scene)?,
        };
        let Some(map) = self.supervisor.prepare_start(&mut opened.0) else {
            self.opened = Some(opened);
            return Ok(());
        };
        let (mut recovered, marker) = *opened;
        let judged = scene.witness.belongs(self.home.machine, map.cluster);
        scene.judge(judged);
        let every_bytes = Settings::LOG_BYTES - Settings::SEGMENT_BYTES;
        let mut policy = SnapshotPolicy::new(Some(every_bytes), Settings::SEGMENT_BYTES);
        let memory = Arc::new(NodeMemory::with_spare(
            map.shards as usize,
            &self.front.port.spare,
        ));
        if let (_, limit @ 1..) = self.memory_bytes() {
            memory.note_limit(self.identity().node, limit);
        }
        let config = |shard| self.turn_config(shard, map.hash_seed);
        let shards = recovered.take_shards(&map, &memory, &mut policy, config)?;
        let log_chance = Rng::new(self.chance.draw());
        self.log = Some(NodeLog::new(
            node::NodeLog::new(recovered.wal, marker, self.fsync, settings.storage.limits()),
            scene.planted,
            scene.newer.has(self.home.machine),
            log_chance,
        ));
        let snapshots = self.snapshots.insert(Arc::new(recovered.snapshots));
        let tiering = self.tiering.insert(recovered.tiering);
        self.tasks = Some(Box::new(Tasks::new(snapshots, tiering, &memory, policy)));
        self.started = Some((map.hash_seed, memory));
        for (turn, keyspace) in shards {
            if let Some(replica) = turn.shard() {
                let judged = scene.witness.started(replica, self.home);
                scene.judge(judged);
            }
            self.add_shard(turn.config().shard, turn, keyspace);
        }
        self.known.clone().order_shards(&mut self.driver(scene));
        for (shard, replica) in std::mem::take(&mut self.former_replicas) {
            self.driver(scene).order(shard, Order::Create { replica });
        }
        Ok(())
    }
}

/// A node with a planted bug takes the torn end of its log as if it were whole.
pub fn take_torn_record(disk: &Arc<MemDisk>, unsynced: &[u8]) {
    let mut bytes = unsynced;
    let Ok(record) = Record::decode(&mut bytes) else {
        return;
    };
    let Body::Entry {
        term,
        index,
        payload,
    } = record.body
    else {
        return;
    };
    // The start of a batch of commands is whole, what follows is torn off.
    let commands = shard::batch_of(payload)
        .and_then(|mut batch| BatchHeader::decode(&mut batch).ok().map(|_| batch));
    let kept = payload.len() - commands.map_or(0, <[u8]>::len);
    let mut torn = Vec::new();
    Record {
        body: Body::Entry {
            term,
            index,
            payload: &payload[..kept],
        },
        ..record
    }
    .encode(&mut torn);
    let mut last = 0;
    let opened = Wal::open(
        Arc::clone(disk),
        &dirs().log,
        options(),
        &mut |found| {
            if let Body::Entry { index, .. } = found.body
                && (found.shard, found.replica) == (record.shard, record.replica)
            {
                last = index;
            }
            Ok(())
        },
        &mut |_| {},
    );
    if let Ok((mut wal, _)) = opened
        && last + 1 == index
        && wal.append([torn.as_slice()]).is_ok()
    {
        // The bug is planted as well as it can be.
        drop(wal.sync());
    }
}

/// A node with a planted bug has not synced the name of its identity file, and the power is gone.
pub fn forget_identity(disk: &MemDisk) {
    use wal::Disk;
    // A node that had not come so far has none.
    drop(disk.remove(&folder().join("identity")));
    drop(disk.sync_dir(&folder()));
}

/// All files of a node, to choose one that rots.
pub fn files(disk: &MemDisk) -> Vec<PathBuf> {
    use wal::Disk;
    let inside = |dir: &Path| {
        let names = disk.list(dir).unwrap_or_default();
        names
            .into_iter()
            .map(|name| dir.join(name))
            .collect::<Vec<_>>()
    };
    [dirs().log, dirs().snapshots, folder()]
        .iter()
        .flat_map(|dir| inside(dir))
        .collect()
}
