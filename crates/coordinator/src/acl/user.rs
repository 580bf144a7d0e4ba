//! One user, and the rules that make it.

use commands::Spec;
use commands::permission::{self, Denied, Permission};
use thiserror::Error;

use super::selector::Selector;
use super::{Catalog, Password};

/// A user; see [`super`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    name: String,
    enabled: bool,
    /// Any password will do.
    no_password: bool,
    passwords: Vec<Password>,
    /// Whether payloads of RESTORE are looked at closely, if a rule says so. They always are.
    sanitizes: Option<bool>,
    /// Of the user itself.
    root: Selector,
    others: Vec<Selector>,
}

/// Why a rule is refused, as Redis words it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(super) enum UserError {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    UnknownCommand,
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgumentOfSubcommand,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try \
         'resetkeys' to start with an empty list of patterns"
    )]
    AllKeys,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. \
         Try 'resetchannels' to start with an empty list of channels"
    )]
    AllChannels,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
    )]
    NoHash,
    #[error(
        "Rules for databases are not supported: a user can access all databases; use key patterns instead"
    )]
    Databases,
}

impl User {
    /// A new one, which is off and allowed nothing but, if wanted, all channels.
    pub fn new(name: &str, all_channels: bool, catalog: &'static Catalog) -> User {
        User {
            name: name.to_owned(),
            enabled: false,
            no_password: false,
            passwords: Vec::new(),
            sanitizes: None,
            root: Selector::new(all_channels, catalog),
            others: Vec::new(),
        }
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether new connections are this user without a password, if it is the default one.
    pub fn is_open(&self) -> bool {
        self.enabled && self.no_password
    }

    /// Whether any password is accepted.
    pub fn needs_no_password(&self) -> bool {
        self.no_password
    }

    /// Whether it may do whatever there is to do.
    pub fn is_unrestricted(&self) -> bool {
        self.root.is_unrestricted()
    }

    /// Its passwords, if it is enabled and may change users, and so can give itself every permission.
    pub(super) fn admin_passwords(&self) -> Option<&[Password]> {
        let spec = self.root.catalog().by_name(b"acl|setuser")?;
        let is_admin = self.enabled && self.check(spec, &[b"acl", b"setuser", b"user"]).is_ok();
        is_admin.then_some(&self.passwords)
    }

    /// Whether one may be this user with that password.
    pub fn accepts(&self, password: &[u8]) -> bool {
        // All are looked at, so that the time tells no more than how many there are.
        let is_right = |found, right: &Password| found | right.is(password);
        self.enabled && (self.no_password || self.passwords.iter().fold(false, is_right))
    }

    /// Whether a login with that password, or with none, would still succeed. Not for unverified input: its time varies.
    pub fn still_accepts(&self, password: Option<&Password>) -> bool {
        self.is_open() || self.enabled && password.is_some_and(|it| self.passwords.contains(it))
    }

    /// Applies rules, all or none.
    ///
    /// # Errors
    /// What is told to the client.
    pub fn apply(&mut self, rules: &[&[u8]], all_channels: bool) -> Result<(), String> {
        let mut changed = self.clone();
        for rule in joined(rules)? {
            changed.apply_one(&rule, all_channels).map_err(|error| {
                let rule = String::from_utf8_lossy(&rule);
                format!("Error in ACL SETUSER modifier '{rule}': {error}")
            })?;
        }
        *self = changed;
        Ok(())
    }

    /// Whether a rule changes the passwords of a user.
    pub(crate) fn sets_passwords(rule: &[u8]) -> bool {
        let is = |word: &&str| rule.eq_ignore_ascii_case(word.as_bytes());
        matches!(rule, [b'>' | b'#' | b'<' | b'!', ..])
            || ["nopass", "resetpass", "reset"].iter().any(is)
    }

    fn apply_one(&mut self, rule: &[u8], all_channels: bool) -> Result<(), UserError> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        match rule {
            b"" => {}
            _ if is("on") => self.enabled = true,
            _ if is("off") => self.enabled = false,
            _ if is("skip-sanitize-payload") => self.sanitizes = Some(false),
            _ if is("sanitize-payload") => self.sanitizes = Some(true),
            _ if is("nopass") => {
                self.no_password = true;
                self.passwords.clear();
            }
            _ if is("resetpass") => {
                self.no_password = false;
                self.passwords.clear();
            }
            _ if is("clearselectors") => self.others.clear(),
            _ if is("reset") => {
                *self = User::new(&self.name, all_channels, self.root.catalog());
                self.sanitizes = Some(true);
            }
            [sign @ (b'>' | b'#'), password @ ..] => {
                let password = hashed(*sign == b'>', password)?;
                self.no_password = false;
                if !self.passwords.contains(&password) {
                    self.passwords.push(password);
                }
            }
            [sign @ (b'<' | b'!'), password @ ..] => {
                let password = hashed(*sign == b'<', password)?;
                let before = self.passwords.len();
                self.passwords.retain(|there| *there != password);
                if self.passwords.len() == before {
                    return Err(UserError::NoSuchPassword);
                }
            }
            [b'(', rules @ .., b')'] => {
                let mut selector = Selector::new(false, self.root.catalog());
                let words = rules.split(u8::is_ascii_whitespace);
                for rule in words.filter(|word| !word.is_empty()) {
                    selector.apply(rule)?;
                }
                self.others.push(selector);
            }
            rule => self.root.apply(rule)?,
        }
        Ok(())
    }

    /// Whether it may make a call; `spec` is the record that the call falls under.
    ///
    /// # Errors
    /// The reason that comes closest to a permission.
    pub fn check(&self, spec: &'static Spec, args: &[&[u8]]) -> Result<(), Denied> {
        permission::check(self.permissions(), spec, args)
    }

    /// Whether the call is one of `SENTINEL` that format 2 allowed, where that was neither `@admin` nor `@dangerous`.
    pub(super) fn may_discover(&self, spec: &Spec) -> bool {
        let mut selectors = std::iter::once(&self.root).chain(&self.others);
        spec.group == "sentinel" && selectors.any(|it| it.allowed.allows_if_harmless(spec))
    }

    /// What its selectors allow, for those who check what its scripts call.
    pub fn encode_permissions(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.permissions()
            .for_each(|permission| permission.encode(&mut bytes));
        bytes
    }

    /// Whether it may go on listening to a channel, or to a pattern.
    pub fn allows_listening(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.permissions()
            .any(|permission| permission.allows_channel(channel, is_pattern))
    }

    /// Whether it may read all keys that `other` may. Patterns are compared as they stand, so the answer errs towards no.
    pub fn reads_keys_of(&self, other: &User) -> bool {
        let own = self.read_patterns();
        own.contains(&&b"*"[..]) || other.read_patterns().iter().all(|it| own.contains(it))
    }

    /// Whether it may read all keys that begin like this. The answer errs towards no.
    pub fn reads_prefix(&self, prefix: &[u8]) -> bool {
        (self.read_patterns().into_iter()).any(|pattern| covers(pattern, prefix))
    }

    /// Whether one selector allows the call, and reading all keys with these prefixes; with `writes`, also changing them.
    pub fn may_use_prefixes(
        &self,
        spec: &'static Spec,
        args: &[&[u8]],
        prefixes: &[Vec<u8>],
        writes: bool,
    ) -> bool {
        self.permissions().any(|permission| {
            let is_allowed = |prefix: &Vec<u8>| {
                let mut keys = permission.keys.iter().flatten();
                keys.any(|it| it.read && (it.write || !writes) && covers(&it.pattern, prefix))
            };
            (permission.keys.is_none() || prefixes.iter().all(is_allowed))
                && permission::check(std::iter::once(permission), spec, args).is_ok()
        })
    }

    fn read_patterns(&self) -> Vec<&[u8]> {
        let mut patterns: Vec<&[u8]> = Vec::new();
        for permission in self.permissions() {
            match &permission.keys {
                None => patterns.push(b"*"),
                Some(keys) => {
                    patterns.extend(keys.iter().filter(|key| key.read).map(|key| &*key.pattern));
                }
            }
        }
        patterns
    }

    fn permissions(&self) -> impl Iterator<Item = &Permission> {
        let selectors = std::iter::once(&self.root).chain(&self.others);
        selectors.map(Selector::permission)
    }

    /// Its own selector.
    pub fn root(&self) -> &Selector {
        &self.root
    }

    /// The selectors beside its own.
    pub fn others(&self) -> &[Selector] {
        &self.others
    }

    /// `on`, `nopass` and their kin.
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.enabled { "on" } else { "off" }];
        if self.no_password {
            flags.push("nopass");
        }
        flags.extend(self.sanitizes.map(|sanitizes| match sanitizes {
            true => "sanitize-payload",
            false => "skip-sanitize-payload",
        }));
        flags
    }

    /// The hashes of its passwords, in hexadecimal digits.
    pub fn passwords(&self) -> impl Iterator<Item = String> {
        self.passwords
            .iter()
            .map(|password| password.text().trim_start_matches('#').to_owned())
    }

    /// The rules that make it of a new one, as `ACL LIST` shows them.
    pub fn describe(&self) -> Vec<u8> {
        let mut words: Vec<Vec<u8>> = Vec::new();
        words.extend(self.flags().into_iter().map(Into::into));
        words.extend(self.passwords().map(|hex| format!("#{hex}").into_bytes()));
        words.push(self.root.describe());
        let others = self.others.iter();
        words.extend(others.map(|selector| [b"(", &*selector.describe(), b")"].concat()));
        words.join(&b' ')
    }
}

fn hashed(is_plain: bool, password: &[u8]) -> Result<Password, UserError> {
    if is_plain {
        return Ok(Password::digest_of(password));
    }
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_hash = password.len() == 64 && password.iter().all(is_digit);
    let hash = is_hash.then(|| Password::of_text(&[b"#", password].concat()));
    hash.flatten().ok_or(UserError::NoHash)
}

/// Makes one rule of the arguments over which a selector in parentheses is spread.
fn joined(rules: &[&[u8]]) -> Result<Vec<Vec<u8>>, String> {
    let mut all: Vec<Vec<u8>> = Vec::new();
    let mut open: Option<(&[u8], Vec<u8>)> = None;
    for rule in rules {
        open = match open.take() {
            Some((start, mut selector)) => {
                selector.push(b' ');
                selector.extend_from_slice(rule);
                Some((start, selector))
            }
            None if rule.starts_with(b"(") => Some((rule, rule.to_vec())),
            None => {
                all.push(rule.to_vec());
                None
            }
        };
        if let Some((_, selector)) = open.take_if(|_| rule.ends_with(b")")) {
            all.push(selector);
        }
    }
    match open {
        None => Ok(all),
        Some((start, _)) => Err(format!(
            "Unmatched parenthesis in acl selector starting at '{}'.",
            String::from_utf8_lossy(start)
        )),
    }
}

/// Whether a pattern matches all keys with that prefix. The answer errs towards no.
fn covers(pattern: &[u8], prefix: &[u8]) -> bool {
    let is_literal = |start: &[u8]| !start.iter().any(|it| b"?[\\".contains(it));
    (pattern.strip_suffix(b"*")).is_some_and(|it| is_literal(it) && prefix.starts_with(it))
}
