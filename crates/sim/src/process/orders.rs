//! Drives [`node::Supervisor`].

use node::dispatch::{self, Driver};
use node::wire::Kind;
use node::{Action, ControlInput, HostState, HostView, Io, ShardOrder};

use super::StartError;
use super::{Doom, Process};
use crate::clock::MachineClock;
use crate::fault::Death;
use crate::planted::Planted;
use crate::scene::Scene;

/// How dialling a host goes, in the words of control.
pub(super) fn host_view(status: &peer::HostStatus) -> HostView {
    HostView {
        host: status.host.to_string(),
        state: match &status.state {
            peer::HostState::Dialling => HostState::Dialling,
            peer::HostState::Failed { why } => HostState::Failed(why.clone()),
            peer::HostState::Greeted(node) => HostState::Greeted(*node),
            peer::HostState::IsSelf => HostState::IsSelf,
        },
    }
}

impl Process {
    /// Has control hear something and carries out what it wants.
    pub(super) fn control(
        &mut self,
        mut input: ControlInput,
        clock: &MachineClock,
        scene: &mut Scene,
    ) {
        if scene.has(Planted::FoundsAlone)
            && let ControlInput::Hosts(views) = &mut input
        {
            views.retain(|view| view.state == HostState::IsSelf);
        }
        if scene.has(Planted::HungDiskUnnoticed)
            && let ControlInput::Vitals(vitals) = &mut input
        {
            vitals.disk = node::DiskDelay::default();
        }
        let now = clock.moment(scene.now());
        let machine = self.home.machine.0;
        for action in self.supervisor.handle(now, input) {
            if !matches!(action, Action::Send { .. }) {
                scene.note(|| format!("m{machine}{}", describe(action)));
            }
        }
        if let Err(error) = self.carry_out(clock, scene) {
            self.doom = Some(Doom {
                death: Death::Kill,
                down: None,
                for_ever: false,
                why: error.to_string(),
            });
        }
    }

    fn carry_out(&mut self, clock: &MachineClock, scene: &mut Scene) -> Result<(), StartError> {
        let now = clock.moment(scene.now());
        while self.doom.is_none()
            && let Some(io) = self.supervisor.next_io()?
        {
            match io {
                Io::Write(_, write) | Io::WriteBehind(write) => write(),
                Io::ProbeDisk => self.log.iter().for_each(|log| log.request_probe()),
                Io::SlowNodes(slow) => self.front.port.calls.set_slow_nodes(slow),
                Io::StartShards => self.start_shards(clock, scene)?,
                Io::OrderSettings => self.known.clone().order_shards(&mut self.driver(scene)),
                Io::Order(shard, order) => {
                    if let ShardOrder::Remove { replica, .. } = order {
                        scene.removals.insert(shard, replica);
                    }
                    self.driver(scene).order(shard, order.into());
                }
                Io::Send(to, body) => {
                    dispatch::send(&mut self.driver(scene), to, Kind::Control, &body);
                }
                Io::SetCluster(cluster) => self.peers.set_cluster_id(cluster, now, scene),
                Io::Dial(node, address) => self.peers.dial(node, &address),
                Io::Know(node, incarnation, mark) => self.peers.know(node, incarnation, mark),
                Io::Forget(node) => self.peers.forget(node),
                Io::Reply(_, answer) => self.admin_answer = Some(answer),
                Io::Stop(why) => {
                    self.doom = Some(Doom {
                        death: Death::Stop,
                        down: None,
                        for_ever: true,
                        why,
                    });
                }
            }
        }
        Ok(())
    }

    pub(super) fn compare_clocks(&mut self, now: base::Moment) {
        let clocks = self.peers.hub().directory().clocks(now.monotonic);
        self.clock_limits = self.supervisor.compare_clocks(now, clocks);
    }

    /// Queues a tick for control, after a status if one is due.
    pub(super) fn tick_control(&mut self, moment: base::Moment) {
        let now = moment.monotonic;
        self.compare_clocks(moment);
        self.limit_memory();
        let summaries = self.shards.values().map(|host| {
            let turn = &host.turn;
            let voters = turn.shard().map_or(0, shard::Shard::settled_voters);
            let learners = turn.status().map_or(0, |own| own.caught_up_learners());
            (turn.leader(), voters, learners, turn.is_busy())
        });
        if self.supervisor.is_status_due(now, summaries.collect()) {
            let known = self.peers.hub().directory().statuses().into_iter();
            let alive = known.filter(|peer| peer.state == peer::PeerState::Alive);
            let trips = alive.filter_map(|peer| Some((peer.node_id, peer.rtt?)));
            self.control_inputs.extend([
                ControlInput::Status(self.status()),
                ControlInput::RoundTrips(trips.collect()),
            ]);
        }
        self.control_inputs.push_back(ControlInput::Tick);
        let delay = std::mem::take(&mut self.tick_delay);
        self.control_inputs.extend(self.log.as_ref().map(|log| {
            ControlInput::Vitals(node::Vitals {
                disk: log.delay(now),
                scheduling_delay: delay,
                tick_delay: delay,
                cpu_limit: 1000,
                round_trips: self.peers.hub().directory().round_trips(),
                refuses_for_memory: self.shards.values().any(|it| it.turn.refuses_for_memory()),
                ..node::Vitals::default()
            })
        }));
        self.control_inputs.extend(
            self.settings
                .has_events
                .then_some(ControlInput::ShareEvents),
        );
    }
}

/// An action in the trace, after the machine's name.
fn describe(action: &Action) -> String {
    match action {
        Action::PersistFounding(_) => " agrees to a proposal".into(),
        Action::Found { map } => format!(" founds cluster {}", map.cluster),
        Action::Joined { cluster, .. } => format!(" joins cluster {cluster}"),
        Action::KeepMap(map) => format!(" has settings {}", map.settings.version),
        Action::Shard { shard, order } => format!(" is to {order:?} in shard {}", shard.0),
        Action::Log { text, .. } => format!(": {text}"),
        other => format!(": {other:?}"),
    }
}
