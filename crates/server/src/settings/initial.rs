//! Initial values of cluster settings, from a node's configuration.
//!
//! A node stores a value only if the cluster has none for that setting. The change is conditional on
//! the version of the settings, so a node with stale settings never undoes a `CONFIG SET`.
//!
//! A standalone node can also be configured with Redis *directives*, from a `redis.conf` or the command line. These act as in Redis
//! instead: they are applied at every start, and a setting whose directive is removed returns to its default.

use std::collections::BTreeMap;
use std::time::Duration;

use coordinator::acl::{DEFAULT, Users, setting_of};
use coordinator::settings::{Changes, change, change_at};
use engine::Reply;
use engine::settings::check_db_count;
use keyspace::Settings;
use runtime::Core;
use tokio::sync::watch;
use tracing::warn;

use super::form::Form;
use super::table::{self, SETTINGS, Setting};
use crate::node::Links;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The setting that lists the directives of the last start. Its name has a space, so `CONFIG` does not know it.
const DIRECTIVES: &str = "startup directives";
const PASSWORD: &str = "requirepass";

/// A cluster setting that can have an initial value: any but `requirepass`.
#[derive(Clone, Copy, Debug)]
pub struct ClusterSetting(&'static Setting);

impl ClusterSetting {
    /// All settings that can have an initial value.
    pub fn all() -> impl Iterator<Item = ClusterSetting> {
        SETTINGS.iter().filter_map(ClusterSetting::of)
    }

    /// The setting with this current or former name.
    pub fn by_name(name: &str) -> Option<ClusterSetting> {
        table::by_name(name.as_bytes()).and_then(ClusterSetting::of)
    }

    fn of(setting: &'static Setting) -> Option<ClusterSetting> {
        (!matches!(setting.form, Form::Password)).then_some(ClusterSetting(setting))
    }

    /// The setting's current name.
    pub fn name(self) -> &'static str {
        self.0.name
    }

    /// The reason why the setting has no effect, if it exists only for compatibility.
    pub fn why_ignored(self) -> Option<&'static str> {
        (!self.0.has_effect).then_some(self.0.note)
    }

    /// Whether its value is a number of bytes.
    pub fn is_size(self) -> bool {
        matches!(self.0.form, Form::Memory(..))
    }

    /// The value in its stored form.
    ///
    /// # Errors
    /// Why `CONFIG SET` would refuse it.
    pub fn parse(self, value: &str) -> Result<String, String> {
        self.0.form.read(value.as_bytes())
    }

    /// Checks a value in its stored form.
    ///
    /// # Errors
    /// The value asks for a safeguard that shards with this many `voters` would not provide, such as too high a `min-replicas-to-write`.
    pub fn check_protection(self, value: &str, voters: usize) -> Result<(), String> {
        super::check_protection(self.0.name, value, voters)
    }
}

/// The initial values of one node, and whether it has tried to store them.
#[derive(Clone, Debug, Default)]
pub struct InitialSettings {
    values: BTreeMap<&'static str, String>,
    /// The stored form of the password to which the default user is reset.
    password: Option<String>,
    /// On a standalone node, the settings that directives give.
    directives: Option<Vec<&'static str>>,
    is_pending: watch::Sender<bool>,
}

impl InitialSettings {
    /// Names and values are those that [`ClusterSetting`] returns. With a `password`, the default user is reset to it and to all
    /// permissions, whatever the cluster has stored. On a standalone node, `directives` names the settings that come from directives.
    pub fn new(
        values: BTreeMap<&'static str, String>,
        password: Option<&str>,
        directives: Option<Vec<&'static str>>,
    ) -> InitialSettings {
        InitialSettings {
            is_pending: watch::Sender::new(
                !values.is_empty() || password.is_some() || directives.is_some(),
            ),
            directives,
            password: password.and_then(|it| Some(super::Password::of(it.as_bytes())?.text())),
            values,
        }
    }

    pub(crate) fn is_pending(&self) -> bool {
        *self.is_pending.borrow()
    }

    pub(crate) async fn attempted(&self) {
        // The sender is borrowed, so it cannot close.
        drop(
            self.is_pending
                .subscribe()
                .wait_for(|is_pending| !is_pending)
                .await,
        );
    }

    /// The directives that `CONFIG SET` has overridden until the next start.
    pub(crate) fn overridden(&self, settings: &super::Settings) -> Vec<&'static str> {
        let is_overridden = |name: &&str| match self.values.get(name) {
            Some(value) => *name != "databases" && settings.text_of(name) != *value,
            None => settings.overrules_file(),
        };
        self.directives
            .iter()
            .flatten()
            .copied()
            .filter(is_overridden)
            .collect()
    }

    /// The changes that put the directives of a standalone node in force, and undo those that it no longer has.
    fn directive_changes(
        &self,
        current: &Settings,
        settings: &super::Settings,
        users: &Users,
    ) -> Changes {
        let names = self.directives.as_deref().unwrap_or_default();
        let former = String::from_utf8_lossy(current.get(DIRECTIVES).unwrap_or_default());
        let mut wanted = BTreeMap::new();
        for name in former.split_whitespace().chain(names.iter().copied()) {
            let value = self.values.get(name).map(|it| it.clone().into_bytes());
            if name == PASSWORD {
                // To apply the directive, remove the stored `requirepass`, so that `redis.password` takes effect. A stored default user
                // holds its own copy of the password, so update that too.
                let Some(password) = &settings.file_password else {
                    continue;
                };
                let (text, user) = (password.text(), users.default_user());
                if user.passwords().any(|digest| format!("#{digest}") == text) {
                    continue;
                }
                wanted.extend([users.with_password(&text)]);
            }
            if check_db_count(name, value.as_deref(), settings.db_count()).is_ok() {
                wanted.insert(name.to_owned(), value);
            }
        }
        let list = (!names.is_empty()).then(|| names.join(" ").into_bytes());
        wanted.insert(DIRECTIVES.to_owned(), list);
        wanted
            .into_iter()
            .filter(|(name, value)| current.get(name) != value.as_deref())
            .collect()
    }

    /// Repeats a change until it succeeds. A full disk or a rolling upgrade must not keep the node from becoming ready meanwhile,
    /// unless the change `is_essential`.
    async fn repeat(
        &self,
        what: &str,
        is_essential: bool,
        change: impl AsyncFn() -> Result<(), String>,
    ) {
        let mut has_failed = false;
        while let Err(error) = change().await {
            self.is_pending.send_replace(is_essential);
            if !std::mem::replace(&mut has_failed, true) {
                warn!(error, "cannot {what} yet; retrying");
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Stores the values that the cluster lacks.
    ///
    /// # Errors
    /// The reason why some values could not be stored.
    async fn store(
        &self,
        core: &Core,
        settings: &super::Settings,
        users: &Users,
    ) -> Result<(), String> {
        let store = core.store();
        loop {
            let current = store.settings();
            let missing = self
                .values
                .iter()
                .filter(|(name, _)| current.get(name).is_none());
            let (mut changes, mut deferred) = (Changes::new(), None);
            for (&name, value) in missing {
                let setting = table::by_name(name.as_bytes());
                if let Some(Err(why)) = setting.map(|it| it.check_format(store.format())) {
                    deferred = Some(why);
                } else {
                    changes.push((name.to_owned(), Some(value.clone().into_bytes())));
                }
            }
            if deferred.is_none() {
                // Store all changes in one log entry, so that a new `maxmemory` is never in force together with the previous eviction
                // policy.
                changes.extend(self.directive_changes(&current, settings, users));
                changes.sort_unstable();
                changes.dedup();
            }
            if changes.is_empty() {
                return deferred.map_or(Ok(()), Err);
            }
            match change_at(core, store.shards() as u32, Some(&current), &changes).await {
                None | Some(Reply::Ok) => {}
                Some(Reply::Error(error)) => return Err(error.to_string()),
                Some(other) => return Err(format!("unexpected reply {other:?}")),
            }
        }
    }
}

async fn reset_default_user(password: &str, core: &Core) -> Result<(), String> {
    let (store, password) = (core.store(), Some(password.as_bytes().to_vec()));
    let changes = vec![(setting_of(DEFAULT), None), (PASSWORD.to_owned(), password)];
    if let Reply::Error(error) =
        change(core, store.shards() as u32, &store.settings(), &changes).await
    {
        return Err(error.to_string());
    }
    warn!(
        "the default user now has this node's redis.password and all rights, on all nodes; unset redis.reset_password \
         before the next start"
    );
    Ok(())
}

/// Runs on one core until the cluster has a value for each initial setting.
pub(crate) async fn initialize(
    initial: &InitialSettings,
    core: &Core,
    links: &Links,
    confirm_settings: impl AsyncFn() -> bool,
    settings: &super::Settings,
    users: &Users,
) {
    // A standalone node may be ready before it has the latest settings. Wait for them: without the stored list of the last start's
    // directives, it could not undo those that were removed.
    let is_current = async || (links.cluster)().members > 1 || confirm_settings().await;
    while (links.cluster)().readiness.is_err() || !is_current().await {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if let Some(password) = &initial.password {
        let reset = async || reset_default_user(password, core).await;
        initial.repeat("reset the default user", false, reset).await;
    }
    let store = async || initial.store(core, settings, users).await;
    let has_former_password = initial.overridden(settings).contains(&PASSWORD);
    initial
        .repeat("store all of [settings]", has_former_password, store)
        .await;
    let current = core.store().settings();
    for (name, configured) in &initial.values {
        let stored = String::from_utf8_lossy(current.get(name).unwrap_or_default());
        if stored != *configured {
            warn!(
                "settings.{name} is only an initial value, and the cluster already has {stored:?}; to change it, run CONFIG SET {name} {configured:?}"
            );
        }
    }
    initial.is_pending.send_replace(false);
}
