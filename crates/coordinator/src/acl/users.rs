//! All users of the cluster, as this node knows them.
//!
//! They are kept among the settings of the cluster, each under a name of its own ([`setting_of`]), as the rules that make it. The
//! default user is always there: while nobody has changed it, it may do everything, with the password that `requirepass` says.
//! Until a command sets its password, that is the configured one, whatever its other rules are.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use keyspace::Settings;

use super::{Catalog, Password, User};

/// The user that each connection is at first.
pub const DEFAULT: &str = "default";

const PREFIX: &str = Settings::USER_PREFIX;

/// The name of the setting that keeps a user. It has a space, so it is none that CONFIG knows.
pub fn setting_of(user: &str) -> String {
    format!("{PREFIX}{user}")
}

#[derive(Debug, Default)]
struct Known {
    all: BTreeMap<String, Arc<User>>,
    /// The settings that they are of.
    settings: Settings,
}

/// See the module.
#[derive(Debug)]
pub struct Users {
    pub(crate) catalog: &'static Catalog,
    known: RwLock<Known>,
    /// Grows with each change.
    version: AtomicU64,
    has_configured: AtomicBool,
}

impl Users {
    /// The default user alone, without a password.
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

    /// From now on the users are those of these settings. Calls must not overlap.
    ///
    /// Returns `None` if no user has changed, and otherwise the former versions of those that have, by name.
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

    /// The change that goes with another `requirepass`, which is the password of the default user.
    pub fn with_password(&self, password: &str) -> (String, Option<Vec<u8>>) {
        let password = Some(password).filter(|password| !password.is_empty());
        let mut user = User::clone(&self.default_user());
        set_password(&mut user, password);
        let is_plain = user == default_user(password, self.catalog);
        (setting_of(DEFAULT), (!is_plain).then(|| user.describe()))
    }

    /// The change of `requirepass` itself. An empty one is stored only to override a configured password, and so does not disable one
    /// that is configured later.
    pub fn requirepass(&self, password: &str) -> (String, Option<Vec<u8>>) {
        let is_stored = !password.is_empty() || self.has_configured.load(Ordering::Relaxed);
        ("requirepass".to_owned(), is_stored.then(|| password.into()))
    }

    /// Notes whether this node has or inherits a `redis.password`.
    pub fn set_has_configured(&self, has_configured: bool) {
        self.has_configured.store(has_configured, Ordering::Relaxed);
    }

    /// Another number whenever a user may have changed.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The user of that name.
    pub fn get(&self, name: &str) -> Option<Arc<User>> {
        self.read().all.get(name).cloned()
    }

    /// The same, with the settings in which that user is so.
    pub fn get_with_settings(&self, name: &str) -> (Option<Arc<User>>, Settings) {
        let known = self.read();
        (known.all.get(name).cloned(), known.settings.clone())
    }

    /// The default user, which is always there.
    pub fn default_user(&self) -> Arc<User> {
        Arc::clone(&self.read().all[DEFAULT])
    }

    /// The passwords that admit a new node, with the default user's first. A node gets all data, so only those of administrators count.
    /// `None` if nodes need none: the default user is open, and no password gives more permissions.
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

    /// All of them, by name.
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
        // Another version wrote it. The user may then do less than intended, never more.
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
