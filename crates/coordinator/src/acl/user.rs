//! An ACL user, and the `ACL SETUSER` rules that define it.

use engine::Spec;
use engine::permission::{self, Denied, Permission};
use thiserror::Error;

use super::selector::Selector;
use super::{Catalog, Password};

/// A name with passwords and selectors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    name: String,
    enabled: bool,
    /// Any password is accepted.
    no_password: bool,
    passwords: Vec<Password>,
    /// The `sanitize-payload` flag, if a rule has set it. It is only reported: RESTORE always validates its payload.
    sanitizes: Option<bool>,
    /// The selector for the rules outside parentheses.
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
    /// Creates a disabled user without permissions, except for all channels if `all_channels` is set.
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

    /// The name given to `AUTH`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the user is enabled and needs no password. New connections to such a default user start authenticated.
    pub fn is_open(&self) -> bool {
        self.enabled && self.no_password
    }

    /// Whether any password is accepted.
    pub fn needs_no_password(&self) -> bool {
        self.no_password
    }

    /// Whether the user may run all commands on all keys and channels.
    pub fn is_unrestricted(&self) -> bool {
        self.root.is_unrestricted()
    }

    /// The passwords of an enabled user that may run `ACL SETUSER`, and so can grant itself every permission.
    pub(super) fn admin_passwords(&self) -> Option<&[Password]> {
        let spec = self.root.catalog().by_name(b"acl|setuser")?;
        let is_admin = self.enabled && self.check(spec, &[b"acl", b"setuser", b"user"]).is_ok();
        is_admin.then_some(&self.passwords)
    }

    /// Whether the password authenticates this user.
    pub fn accepts(&self, password: &[u8]) -> bool {
        // All passwords are compared, so that the timing reveals only their number.
        let is_right = |found, right: &Password| found | right.is(password);
        self.enabled && (self.no_password || self.passwords.iter().fold(false, is_right))
    }

    /// Whether a login with that password, or with none, would still succeed. The comparison is not constant-time, so pass only a password
    /// that was already verified.
    pub fn still_accepts(&self, password: Option<&Password>) -> bool {
        self.is_open() || self.enabled && password.is_some_and(|it| self.passwords.contains(it))
    }

    /// Applies rules atomically.
    ///
    /// # Errors
    /// The message for the client, if a rule is invalid.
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

    /// Checks whether the user may make a call. `spec` is the record of the command or subcommand.
    ///
    /// # Errors
    /// The denial from the selector that came closest to allowing the call.
    pub fn check(&self, spec: &'static Spec, args: &[&[u8]]) -> Result<(), Denied> {
        permission::check(self.permissions(), spec, args)
    }

    /// Whether the call is a `SENTINEL` subcommand that only the user's `@admin` or `@dangerous` rules deny. In format 2 it was in neither
    /// category, so such users keep their access.
    pub(super) fn may_discover(&self, spec: &Spec) -> bool {
        let mut selectors = std::iter::once(&self.root).chain(&self.others);
        spec.group == "sentinel" && selectors.any(|it| it.allowed.allows_if_harmless(spec))
    }

    /// Encodes the permissions of all selectors, so that replicas can check the calls of the user's scripts.
    pub fn encode_permissions(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.permissions()
            .for_each(|permission| permission.encode(&mut bytes));
        bytes
    }

    /// Whether the user may stay subscribed to a channel or pattern.
    pub fn allows_listening(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.permissions()
            .any(|permission| permission.allows_channel(channel, is_pattern))
    }

    /// Whether this user may read all keys that `other` may. Patterns are compared literally, so false negatives are possible.
    pub fn reads_keys_of(&self, other: &User) -> bool {
        let own = self.read_patterns();
        own.contains(&&b"*"[..]) || other.read_patterns().iter().all(|it| own.contains(it))
    }

    /// Whether the user may read all keys with this prefix. False negatives are possible.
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

    /// The selector for the rules outside parentheses.
    pub fn root(&self) -> &Selector {
        &self.root
    }

    /// The additional selectors, given in parentheses.
    pub fn others(&self) -> &[Selector] {
        &self.others
    }

    /// The flags that `ACL GETUSER` lists, such as `on` and `nopass`.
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

    /// The rules that recreate this user, as `ACL LIST` shows them.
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

/// Joins the arguments of each parenthesized selector into one rule.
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

/// Whether a pattern matches all keys with this prefix. False negatives are possible.
fn covers(pattern: &[u8], prefix: &[u8]) -> bool {
    let is_literal = |start: &[u8]| !start.iter().any(|it| b"?[\\".contains(it));
    (pattern.strip_suffix(b"*")).is_some_and(|it| is_literal(it) && prefix.starts_with(it))
}
