//! The recent load of all nodes, kept in memory so that the dashboard's charts are filled when it opens.
//!
//! Each node sends its samples to all others, so those of a node that has died remain. Only the receiver's clock dates them.

mod dashboards;
mod sample;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};
use std::{io, thread};

use axum::extract::State;
use axum::http::request::Parts;
use axum::response::Response;
use base::{NodeId, lock};
use serde::{Deserialize, Serialize, Serializer};
use server::Server;

use crate::failure::{Failure, json_response};
use crate::{App, login};
pub(crate) use dashboards::Dashboard;
use sample::Sample;

const INTERVAL: Duration = Duration::from_secs(2);
/// One hour.
const FRAMES_MAX: usize = 1800;
/// An hour of 16 other nodes. Beyond it, the oldest frames keep only this node's sample.
const PEER_SAMPLES_MAX: usize = 16 * FRAMES_MAX;

/// See the module.
#[derive(Clone, Default)]
pub struct History {
    frames: Arc<Mutex<VecDeque<Frame>>>,
    dashboards: Arc<Mutex<Dashboards>>,
}

#[derive(Default)]
struct Dashboards {
    own: Option<Dashboard>,
    /// Of the nodes in the newest frame.
    others: Vec<Dashboard>,
}

/// What a node sends to the others.
#[derive(Deserialize, Serialize)]
struct Report {
    #[serde(flatten)]
    sample: Sample,
    dashboard: Option<Dashboard>,
}

#[derive(Serialize)]
struct Frame {
    /// Unix milliseconds.
    time: u64,
    /// This node comes first.
    #[serde(serialize_with = "by_id")]
    nodes: Vec<(NodeId, Sample)>,
    #[serde(skip)]
    has_lost_peers: bool,
}

fn by_id<S: Serializer>(nodes: &[(NodeId, Sample)], to: S) -> Result<S::Ok, S::Error> {
    to.collect_map(
        nodes
            .iter()
            .map(|(node, sample)| (node.to_string(), sample)),
    )
}

impl History {
    /// Samples until the process ends. A node without HTTP does so too, for the dashboards of the others.
    ///
    /// # Errors
    /// The thread could not be created.
    pub fn start(server: Server) -> io::Result<History> {
        let history = History::default();
        let recorded = history.clone();
        thread::Builder::new()
            .name("history".into())
            .spawn(move || recorded.record(&server))?;
        Ok(history)
    }

    /// Adds this node's dashboard to its reports.
    pub(crate) fn announce(&self, dashboard: Dashboard) {
        lock(&self.dashboards).own = Some(dashboard);
    }

    fn record(&self, server: &Server) {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let (mut before, mut started, mut earlier) =
            (server.load(), Instant::now(), BTreeMap::new());
        loop {
            thread::sleep(INTERVAL);
            let now = server.load();
            let own = Report {
                sample: Sample::between(&before, &now, started.elapsed(), cores),
                dashboard: lock(&self.dashboards).own.clone(),
            };
            (before, started) = (now, Instant::now());
            let (node, arrived) = server.exchange_load(json(&own).as_bytes());
            // The nodes' intervals drift, so a sample also stands in for the next one if that is late.
            let mut peers = std::mem::replace(&mut earlier, arrived.clone());
            peers.extend(arrived);
            let mut nodes = Vec::with_capacity(1 + peers.len());
            nodes.push((node, own.sample));
            let mut others = Vec::new();
            for (node, report) in peers {
                if let Ok(Report { sample, dashboard }) = serde_json::from_slice(&report) {
                    nodes.push((node, sample));
                    others.extend(dashboard);
                }
            }
            lock(&self.dashboards).others = others;
            self.push(
                SystemTime::UNIX_EPOCH
                    .elapsed()
                    .unwrap_or_default()
                    .as_millis() as u64,
                nodes,
            );
        }
    }

    fn push(&self, time: u64, nodes: Vec<(NodeId, Sample)>) {
        let mut frames = lock(&self.frames);
        if frames.len() == FRAMES_MAX {
            frames.pop_front();
        }
        frames.push_back(Frame {
            time,
            nodes,
            has_lost_peers: false,
        });
        let mut samples = 0;
        for frame in frames.iter_mut().rev().take_while(|it| !it.has_lost_peers) {
            samples += frame.nodes.len() - 1;
            if samples > PEER_SAMPLES_MAX {
                frame.nodes.truncate(1);
                frame.nodes.shrink_to_fit();
                frame.has_lost_peers = true;
            }
        }
    }
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all keys are strings")
}

/// Renders the frames of the last `?seconds=` that follow the one whose time is `?after=`, or else all of them.
async fn serve(
    app: &App,
    request: &Parts,
    render: fn(&[Frame]) -> String,
) -> Result<Response, Failure> {
    login::check_monitoring(login::required(app, request)?).await?;
    let [after, seconds] = ["after=", "seconds="].map(|name| {
        let mut pairs = request.uri.query()?.split('&');
        pairs.find_map(|pair| pair.strip_prefix(name)?.parse::<u64>().ok())
    });
    let history = app.history.clone();
    let body = app.inspect(move |_| {
        let mut frames = lock(&history.frames);
        let newest = frames.back().map_or(0, |it| it.time);
        let oldest = seconds.map_or(0, |it| newest.saturating_sub(it.saturating_mul(1000)));
        let mut newer = frames
            .make_contiguous()
            .rsplit(|it| Some(it.time) == after || it.time < oldest);
        render(newer.next().unwrap_or_default())
    });
    Ok(json_response(body.await))
}

/// `/dashboard/others`. Every user needs these links, so they take no permission.
pub(crate) async fn other_dashboards(
    State(app): State<Arc<App>>,
    request: Parts,
) -> Result<Response, Failure> {
    login::check_certificate(&app, &request)?;
    let login = login::required(&app, &request)?;
    login.open().await.map_err(Failure::new)?;
    Ok(json_response(json(&lock(&app.history.dashboards).others)))
}

/// `/dashboard/cluster`.
pub(crate) async fn of_cluster(
    State(app): State<Arc<App>>,
    request: Parts,
) -> Result<Response, Failure> {
    let render = |frames: &[Frame]| json(&frames.rsplit(|it| it.has_lost_peers).next());
    serve(&app, &request, render).await
}

/// `/dashboard/history`: this node's samples.
pub(crate) async fn of_node(
    State(app): State<Arc<App>>,
    request: Parts,
) -> Result<Response, Failure> {
    #[derive(Serialize)]
    struct Dated<'a> {
        time: u64,
        #[serde(flatten)]
        sample: &'a Sample,
    }
    let render = |frames: &[Frame]| {
        let samples = frames.iter().map(|it| Dated {
            time: it.time,
            sample: &it.nodes[0].1,
        });
        json(&samples.collect::<Vec<_>>())
    };
    serve(&app, &request, render).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_cluster_has_a_shorter_history_but_this_node_keeps_its_hour() {
        let history = History::default();
        for time in 0..2000 {
            history.push(
                time,
                (1..=65).map(|id| (NodeId(id), Sample::default())).collect(),
            );
        }
        let frames = lock(&history.frames);
        let sizes: Vec<_> = frames
            .iter()
            .map(|it| (it.nodes.len(), it.has_lost_peers))
            .collect();
        assert_eq!(
            sizes,
            [vec![(1, true); 1350], vec![(65, false); 450]].concat()
        );
        assert_eq!((frames[0].time, frames[0].nodes[0].0), (200, NodeId(1)));
    }
}
