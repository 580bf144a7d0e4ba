//! This node's copy of the cluster's users.
//!
//! Each user is stored as its rules, in a cluster setting of its own ([`setting_of`]). The default user always exists. Until it is changed,
//! it has all permissions and the password from `requirepass`. A password from the node's configuration applies to it until a command sets
//! another, even if its other rules are changed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use keyspace::Settings;

use super::{Catalog, Password, User};

/// The user of a new connection.
pub const DEFAULT: &str = "default";

const PREFIX: &str = Settings::USER_PREFIX;

/// The name of the setting that stores a user. The name contains a space, so it cannot collide with a CONFIG parameter.
pub fn setting_of(user: &str) -> String {
    format!("{PREFIX}{user}")
}

#[derive(Debug, Default)]
struct Known {
    all: BTreeMap<String, Arc<User>>,
    /// The settings from which the users were parsed.
    settings: Settings,
}

/// The user table, shared by all threads of a node.
#[derive(Debug)]
pub struct Users {
    pub(crate) catalog: &'static Catalog,
    known: RwLock<Known>,
    /// Incremented on each change.
    version: AtomicU64,
    has_configured: AtomicBool,
}

impl Users {
    /// Creates a table with only the default user, without a password.
    pub fn new(catalog: &'static Catalog) -> Users {
        let users = Users {
            catalog,
            known: RwLock::default(),
            version: AtomicU64::new(0),
            has_configured: AtomicBool::new(false),
        };
        users.follow(&Settings::default(), None);
        users
    }

    /// Updates the users from these settings. Calls must not overlap.
    ///
    /// Returns `None` if no user has changed, and otherwise the previous versions of the changed users, sorted by name.
    pub fn follow(&self, settings: &Settings, password: Option<&str>) -> Option<Vec<Arc<User>>> {
        let before = self.read().settings.clone();
        let names = settings.differences(&before).into_iter();
        let names = names.filter_map(|name| name.strip_prefix(PREFIX));
        // The default user also depends on the password.
        let users = names.chain([DEFAULT]).map(|name| {
            let user = match settings.get(&setting_of(name)) {
                Some(rules) => {
                    let mut user = parse(name, rules, self.catalog);
                    let is_configured = name == DEFAULT && settings.get("requirepass").is_none();
                    if let Some(password) = password.filter(|_| is_configured) {
                        set_password(&mut user, Some(password));
                    }
                    Some(user)
                }
                None => (name == DEFAULT).then(|| default_user(password, self.catalog)),
            };
            (name, user)
        });
        let users: BTreeMap<_, _> = users.collect();
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        known.settings = settings.clone();
        let mut former = None;
        for (name, user) in users {
            if known.all.get(name).map(Arc::as_ref) != user.as_ref() {
                former.get_or_insert_with(Vec::new).extend(match user {
                    Some(user) => known.all.insert(name.to_owned(), Arc::new(user)),
                    None => known.all.remove(name),
                });
            }
        }
        if former.is_some() {
            self.version.fetch_add(1, Ordering::Release);
        }
        former
    }

    /// The update of the default user's setting that must accompany a new `requirepass`.
    pub fn with_password(&self, password: &str) -> (String, Option<Vec<u8>>) {
        let password = Some(password).filter(|password| !password.is_empty());
        let mut user = User::clone(&self.default_user());
        set_password(&mut user, password);
        let is_plain = user == default_user(password, self.catalog);
        (setting_of(DEFAULT), (!is_plain).then(|| user.describe()))
    }

    /// The update of the `requirepass` setting. An empty password is stored only if it must override one from the node's configuration.
    /// Otherwise the setting is removed, so that a password that is configured later takes effect.
    pub fn requirepass(&self, password: &str) -> (String, Option<Vec<u8>>) {
        let is_stored = !password.is_empty() || self.has_configured.load(Ordering::Relaxed);
        ("requirepass".to_owned(), is_stored.then(|| password.into()))
    }

    /// Records whether a password would apply without `requirepass`: this node's `redis.password`, or one inherited from the cluster.
    pub fn set_has_configured(&self, has_configured: bool) {
        self.has_configured.store(has_configured, Ordering::Relaxed);
    }

    /// A counter that changes whenever a user may have changed.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The user of that name.
    pub fn get(&self, name: &str) -> Option<Arc<User>> {
        self.read().all.get(name).cloned()
    }

    /// Returns a user together with the settings from which it was parsed.
    pub fn get_with_settings(&self, name: &str) -> (Option<Arc<User>>, Settings) {
        let known = self.read();
        (known.all.get(name).cloned(), known.settings.clone())
    }

    /// The default user, which always exists.
    pub fn default_user(&self) -> Arc<User> {
        Arc::clone(&self.read().all[DEFAULT])
    }

    /// The passwords with which a new node may join, with the default user's first. A node gets all data, so only those of administrators
    /// count. Returns `None` if nodes need no password: the default user needs none, and is either an administrator or no administrator has
    /// one.
    pub fn node_passwords(&self) -> Option<Vec<Password>> {
        let default = self.default_user();
        if default.is_open() && default.admin_passwords().is_some() {
            return None;
        }
        let all = self.all();
        let others = all.iter().filter(|user| user.name() != DEFAULT);
        let users = std::iter::once(&default).chain(others);
        let passwords = users.filter_map(|user| user.admin_passwords()).flatten();
        Some(Vec::from_iter(passwords.cloned())).filter(|it| !(default.is_open() && it.is_empty()))
    }

    /// All users, sorted by name.
    pub fn all(&self) -> Vec<Arc<User>> {
        self.read().all.values().cloned().collect()
    }

    fn read(&self) -> RwLockReadGuard<'_, Known> {
        self.known.read().unwrap_or_else(PoisonError::into_inner)
    }
}

fn parse(name: &str, rules: &[u8], catalog: &'static Catalog) -> User {
    let mut user = User::new(name, false, catalog);
    let rules: Vec<&[u8]> = rules.split(|byte| *byte == b' ').collect();
    match user.apply(&rules, false) {
        Ok(()) => user,
        // Another version of Piccolo wrote these rules. Disable the user, so that it never gets more permissions than intended.
        Err(error) => {
            tracing::warn!(user = name, error, "cannot decode a user");
            User::new(name, false, catalog)
        }
    }
}

fn set_password(user: &mut User, password: Option<&str>) {
    let rule = password.unwrap_or("nopass").as_bytes();
    user.apply(&[b"resetpass", rule], true)
        .expect("these are rules");
}

fn default_user(password: Option<&str>, catalog: &'static Catalog) -> User {
    let mut user = User::new(DEFAULT, true, catalog);
    let password = password.unwrap_or("nopass").as_bytes();
    user.apply(&[b"on", password, b"~*", b"&*", b"+@all"], true)
        .expect("these are rules");
    user
}
