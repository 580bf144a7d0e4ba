//! All users of the cluster, as this node knows them.
//!
//! They are kept among the settings of the cluster, each under a name of its own ([`setting_of`]), as the rules that make it. The
//! default user is always there: while nobody has changed it, it may do everything, with the password that `requirepass` says.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};

use keyspace::Settings;

use super::{Catalog, User};

/// The user that each connection is at first.
pub const DEFAULT: &str = "default";

const PREFIX: &str = "user ";

/// The name of the setting that keeps a user. It has a space, so it is none that CONFIG knows.
pub fn setting_of(user: &str) -> String {
    format!("{PREFIX}{user}")
}

/// A user, after the rules that it was parsed from.
type Parsed = (Vec<u8>, Arc<User>);

/// See the module.
#[derive(Debug)]
pub struct Users {
    pub(crate) catalog: &'static Catalog,
    all: RwLock<BTreeMap<String, Arc<User>>>,
    /// The users in the settings.
    parsed: Mutex<BTreeMap<String, Parsed>>,
    /// That of the settings that they are of; changed under the lock.
    settings_version: AtomicU64,
    /// Grows with each change.
    version: AtomicU64,
}

impl Users {
    /// The default user alone, without a password.
    pub fn new(catalog: &'static Catalog) -> Users {
        let users = Users {
            catalog,
            all: RwLock::default(),
            parsed: Mutex::default(),
            settings_version: AtomicU64::new(0),
            version: AtomicU64::new(0),
        };
        users.follow(&Settings::default(), None);
        users
    }

    /// From now on the users are those of these settings. Whether any of them is another than before.
    pub fn follow(&self, settings: &Settings, password: Option<&str>) -> bool {
        let mut all = BTreeMap::from([(
            DEFAULT.to_owned(),
            Arc::new(default_user(password, self.catalog)),
        )]);
        let mut parsed = self.parsed.lock().unwrap_or_else(PoisonError::into_inner);
        let mut before = std::mem::take(&mut *parsed);
        let users = settings.iter().filter_map(|(name, rules)| {
            let name = name.strip_prefix(PREFIX)?;
            let same = before.remove_entry(name);
            let same = same.filter(|(_, (known, _))| known == rules);
            Some(same.unwrap_or_else(|| {
                let user = Arc::new(parse(name, rules, self.catalog));
                (name.to_owned(), (rules.to_vec(), user))
            }))
        });
        *parsed = users.collect();
        let users = parsed.iter();
        all.extend(users.map(|(name, (_, user))| (name.clone(), Arc::clone(user))));
        let mut known = self.all.write().unwrap_or_else(PoisonError::into_inner);
        for (name, user) in &mut all {
            // Who has not changed stays the same for sessions too.
            if let Some(same) = known.get(name).filter(|there| *there == user) {
                *user = Arc::clone(same);
            }
        }
        self.settings_version
            .store(settings.version(), Ordering::Relaxed);
        let same = known.len() == all.len()
            && all.iter().all(|(name, user)| {
                known
                    .get(name)
                    .is_some_and(|there| Arc::ptr_eq(there, user))
            });
        if !same {
            *known = all;
            self.version.fetch_add(1, Ordering::Release);
        }
        !same
    }

    /// The change that goes with another `requirepass`, which is the password of the default user.
    pub fn with_password(&self, password: &str) -> (String, Option<Vec<u8>>) {
        let password = Some(password).filter(|password| !password.is_empty());
        let mut user = User::clone(&self.default_user());
        let rule = password.unwrap_or("nopass").as_bytes();
        user.apply(&[b"resetpass", rule], true)
            .expect("these are rules");
        let is_plain = user == default_user(password, self.catalog);
        (setting_of(DEFAULT), (!is_plain).then(|| user.describe()))
    }

    /// Another number whenever a user may have changed.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The user of that name.
    pub fn get(&self, name: &str) -> Option<Arc<User>> {
        self.read().get(name).cloned()
    }

    /// The same, with the version of the settings in which that user is so.
    pub fn get_at_version(&self, name: &str) -> (Option<Arc<User>>, u64) {
        let all = self.read();
        let version = self.settings_version.load(Ordering::Relaxed);
        (all.get(name).cloned(), version)
    }

    /// The default user, which is always there.
    pub fn default_user(&self) -> Arc<User> {
        Arc::clone(&self.read()[DEFAULT])
    }

    /// All of them, by name.
    pub fn all(&self) -> Vec<Arc<User>> {
        self.read().values().cloned().collect()
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<String, Arc<User>>> {
        self.all.read().unwrap_or_else(PoisonError::into_inner)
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

fn default_user(password: Option<&str>, catalog: &'static Catalog) -> User {
    let mut user = User::new(DEFAULT, true, catalog);
    let password = password.unwrap_or("nopass").as_bytes();
    user.apply(&[b"on", password, b"~*", b"&*", b"+@all"], true)
        .expect("these are rules");
    user
}
