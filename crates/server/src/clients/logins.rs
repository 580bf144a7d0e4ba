//! Logins on a node whose users may be out of date.
//!
//! A login outlives its password, as in Redis, provided that the password was valid when it was used. A node that is down or cut
//! off cannot know that. So each node keeps asking the leader of shard 0 for the version of the settings:
//!
//! - An answer that shows the node's settings to be current *confirms* all logins from before the question.
//! - A node is *in touch* while such answers arrive. A change that it adopts then is a recent one, whose reply waits for this node,
//!   so it confirms all logins too.
//! - A change that it adopts while out of touch may be of any age. It closes the unconfirmed logins that would now fail.
//! - While a node is *cut off*, the commands of unconfirmed logins wait for the confirmation instead of a leader. They would reach that
//!   before the node has caught up. A node that has long had a leader of some shard is not cut off: it serves the others without shard 0.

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

const ASK_EVERY: Duration = Duration::from_millis(250);
/// The least time between two questions. One follows each login and each answer that confirms nothing.
const ASK_PAUSE: Duration = Duration::from_millis(20);
/// Shorter than the two seconds for which the reply to a change waits for a connected node.
const IN_TOUCH_FOR: Duration = Duration::from_secs(1);

/// How a connection became its user.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    /// `None` for the default user while that needs no password.
    password: Option<Password>,
    /// The period in which it happened; see [`State::period`].
    period: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    state: Mutex<State>,
    logged_in: Notify,
    /// The opposite of being cut off.
    is_connected: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// Each question begins another period.
    period: u64,
    /// The logins of the periods before this one are confirmed.
    first_unconfirmed: u64,
    /// When the last confirming question was asked; `None` after the connection to the leader was lost.
    asked_at: Option<Instant>,
}

impl State {
    fn is_in_touch(&self) -> bool {
        self.asked_at.is_some_and(|at| at.elapsed() < IN_TOUCH_FOR)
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

    pub(crate) fn is_in_touch(&self) -> bool {
        lock(&self.state).is_in_touch()
    }

    /// Whether the client's commands must wait, because the node is cut off and its login is not confirmed.
    #[inline]
    pub(crate) fn holds(&self, client: &Client) -> bool {
        !self.is_connected.load(Ordering::Acquire) && self.is_unconfirmed(client)
    }

    fn is_unconfirmed(&self, client: &Client) -> bool {
        let first_unconfirmed = lock(&self.state).first_unconfirmed;
        let login = &client.described().login;
        (login.as_ref()).is_some_and(|login| login.period >= first_unconfirmed)
    }

    /// The users have changed. Returns whether the node is out of touch, so that its logins must be checked.
    pub(crate) fn note_change(&self) -> bool {
        let mut state = lock(&self.state);
        let is_in_touch = state.is_in_touch();
        if is_in_touch {
            state.first_unconfirmed = state.begin_period();
        }
        !is_in_touch
    }

    /// Whether the client's login is unconfirmed and would now fail.
    pub(crate) fn is_outdated(&self, client: &Client, users: &Users) -> bool {
        let first_unconfirmed = lock(&self.state).first_unconfirmed;
        let described = client.described();
        described.login.as_ref().is_some_and(|login| {
            let user = users.get(&described.user);
            login.period >= first_unconfirmed
                && !user.is_some_and(|user| user.still_accepts(login.password.as_ref()))
        })
    }

    /// Asks the leader of shard 0 once. Returns whether this node's settings are current.
    pub(crate) async fn confirm(&self, store: &Store, links: &Links) -> bool {
        let Some(leader) = store.statuses().first().and_then(|shard| shard.leader) else {
            return false;
        };
        let (period, asked_at) = (lock(&self.state).begin_period(), Instant::now());
        let current = if leader == store.config().node {
            store.current_settings_version()
        } else {
            let question = Message::SettingsVersion.encode();
            let Ok(answer) = store.calls.call(leader, &question, IN_TOUCH_FOR).await else {
                lock(&self.state).asked_at = None;
                return false;
            };
            if answer.is_empty() {
                // A leader of an earlier release does not know the question. Having caught up with it is the best evidence.
                (links.cluster)().readiness.is_ok().then_some(0)
            } else {
                message::decode_version(&answer)
            }
        };
        let is_current = current.is_some_and(|current| current <= store.settings().version());
        if is_current {
            let mut state = lock(&self.state);
            state.first_unconfirmed = state.first_unconfirmed.max(period);
            state.asked_at = state.asked_at.max(Some(asked_at));
        }
        is_current
    }

    /// Runs for ever, on one core.
    pub(crate) async fn keep_in_touch(&self, store: &Store, links: &Links) {
        let mut led_since = None;
        loop {
            let is_current = self.confirm(store, links).await;
            let is_led = store.statuses().iter().any(|shard| shard.leader.is_some());
            led_since = is_led.then(|| led_since.unwrap_or_else(Instant::now));
            let is_connected = self.is_in_touch()
                || led_since.is_some_and(|since| since.elapsed() > 2 * store.config().election)
                || store.shards() == 0;
            self.is_connected.store(is_connected, Ordering::Release);
            tokio::time::sleep(ASK_PAUSE).await;
            if is_current {
                let logged_in = self.logged_in.notified();
                drop(tokio::time::timeout(ASK_EVERY, logged_in).await);
            }
        }
    }
}
