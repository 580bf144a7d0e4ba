//! Logins on a node whose users may be out of date.
//!
//! As in Redis, a connection stays logged in after its password is changed, provided that the password was valid at the login. A node that
//! was down or partitioned cannot know whether it was, because it may have missed a change of users. So each node polls the leader of shard
//! 0 for the version of the settings, which include the users:
//!
//! - A response that shows the node's settings to be current *confirms* all logins from before the poll.
//! - A node is *in sync* while such responses arrive. If it then adopts a change of users, the client that made the change is still waiting
//!   for this node, so the change does not count as made yet. All logins so far precede it, and are confirmed too.
//! - If a node adopts a change while it is out of sync, the change may be of any age. The node then closes the connections whose logins are
//!   unconfirmed and would now fail.
//! - A node is *cut off* if it is out of sync, unless it has continuously known a leader of some shard for two election timeouts. That
//!   exception lets it serve other shards while shard 0 is down. While a node is cut off, the commands of unconfirmed logins wait for the
//!   confirmation. Otherwise they could reach a leader before the node has caught up.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use base::lock;
use coordinator::acl::{Password, Users};
use coordinator::message::{self, Message};
use runtime::Store;
use tokio::sync::Notify;

use crate::clients::Client;
use crate::node::Links;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The minimum time between two polls. A poll follows each login, and each response that confirms nothing.
const POLL_PAUSE: Duration = Duration::from_millis(20);
/// How long a confirming poll keeps the node in sync. It must be shorter than the two seconds for which a change of users waits for each
/// connected node before it is acknowledged.
const IN_SYNC_FOR: Duration = Duration::from_secs(1);

/// How a connection authenticated.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    /// `None` for the default user while that needs no password.
    password: Option<Password>,
    /// The [period](State::period) of the login.
    period: u64,
}

/// Tracks which logins the leader of shard 0 has confirmed.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    state: Mutex<State>,
    logged_in: Notify,
    /// False while the node is cut off.
    is_connected: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// A counter that each poll increments.
    period: u64,
    /// The logins of the periods before this one are confirmed.
    first_unconfirmed: u64,
    /// The start of the last confirming poll; `None` after the connection to the leader was lost.
    polled_at: Option<Instant>,
}

impl State {
    fn is_in_sync(&self) -> bool {
        self.polled_at.is_some_and(|at| at.elapsed() < IN_SYNC_FOR)
    }

    fn begin_period(&mut self) -> u64 {
        self.period += 1;
        self.period
    }
}

impl Confirmations {
    /// A login that has just succeeded.
    pub(crate) fn login(&self, password: Option<&[u8]>) -> Login {
        let period = lock(&self.state).period;
        self.logged_in.notify_one();
        Login {
            password: password.map(Password::digest_of),
            period,
        }
    }

    pub(crate) fn is_in_sync(&self) -> bool {
        lock(&self.state).is_in_sync()
    }

    /// Whether the client's commands must wait, because the node is cut off and its login is not confirmed.
    #[inline]
    pub(crate) fn holds(&self, client: &Client) -> bool {
        !self.is_connected.load(Ordering::Acquire) && self.is_unconfirmed(client)
    }

    fn is_unconfirmed(&self, client: &Client) -> bool {
        let first_unconfirmed = lock(&self.state).first_unconfirmed;
        let login = &client.info().login;
        (login.as_ref()).is_some_and(|login| login.period >= first_unconfirmed)
    }

    /// Records a change of users. Returns whether the node is out of sync, so that its logins must be checked.
    pub(crate) fn note_change(&self) -> bool {
        let mut state = lock(&self.state);
        let is_in_sync = state.is_in_sync();
        if is_in_sync {
            state.first_unconfirmed = state.begin_period();
        }
        !is_in_sync
    }

    /// Whether the client's login is unconfirmed and would now fail.
    pub(crate) fn is_outdated(&self, client: &Client, users: &Users) -> bool {
        let first_unconfirmed = lock(&self.state).first_unconfirmed;
        let info = client.info();
        info.login.as_ref().is_some_and(|login| {
            let user = users.get(&info.user);
            login.period >= first_unconfirmed
                && !user.is_some_and(|user| user.still_accepts(login.password.as_ref()))
        })
    }

    /// Polls the leader of shard 0 once. Returns whether this node's settings are current.
    pub(crate) async fn confirm(&self, store: &Store, links: &Links) -> bool {
        let Some(leader) = store.statuses().first().and_then(|shard| shard.leader) else {
            return false;
        };
        let (period, polled_at) = (lock(&self.state).begin_period(), Instant::now());
        let current = if leader == store.config().node {
            store.current_settings_version()
        } else {
            let question = Message::SettingsVersion.encode();
            let Ok(answer) = store.calls.call(leader, &question, IN_SYNC_FOR).await else {
                lock(&self.state).polled_at = None;
                return false;
            };
            if answer.is_empty() {
                // An empty answer comes from a leader of an earlier release, which does not know the message. Then assume that the settings
                // are current if this node has caught up and is ready: version 0 passes the check below.
                (links.cluster)().readiness.is_ok().then_some(0)
            } else {
                message::decode_version(&answer)
            }
        };
        let is_current = current.is_some_and(|current| current <= store.settings().version());
        if is_current {
            let mut state = lock(&self.state);
            state.first_unconfirmed = state.first_unconfirmed.max(period);
            state.polled_at = state.polled_at.max(Some(polled_at));
        }
        is_current
    }

    /// Polls the leader of shard 0 forever. Runs on one core.
    pub(crate) async fn poll_leader(&self, store: &Store, links: &Links) {
        let mut led_since = None;
        loop {
            let is_current = self.confirm(store, links).await;
            let is_led = store.statuses().iter().any(|shard| shard.leader.is_some());
            led_since = is_led.then(|| led_since.unwrap_or_else(Instant::now));
            let is_connected = self.is_in_sync()
                || led_since.is_some_and(|since| since.elapsed() > 2 * store.config().election)
                || store.shards() == 0;
            self.is_connected.store(is_connected, Ordering::Release);
            tokio::time::sleep(POLL_PAUSE).await;
            if is_current {
                let logged_in = self.logged_in.notified();
                drop(tokio::time::timeout(POLL_INTERVAL, logged_in).await);
            }
        }
    }
}
