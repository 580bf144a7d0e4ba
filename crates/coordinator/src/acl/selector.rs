//! An ACL selector: a set of allowed commands, keys and channels.

use engine::permission::{KeyPattern, Permission};

use super::allowed::{Allowed, Catalog};
use super::user::UserError;

/// Commands, on keys and channels that match a pattern. See [`super`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    /// The command rules.
    pub(super) allowed: Allowed,
    permission: Permission,
}

impl Selector {
    /// Creates a selector that allows no commands and no keys, and all channels if `all_channels` is set.
    pub(super) fn new(all_channels: bool, catalog: &'static Catalog) -> Selector {
        let allowed = Allowed::all(false, catalog);
        Selector {
            permission: Permission {
                commands: allowed.commands(),
                keys: Some(Vec::new()),
                channels: (!all_channels).then(Vec::new),
            },
            allowed,
        }
    }

    pub(super) fn catalog(&self) -> &'static Catalog {
        self.allowed.catalog
    }

    /// Whether the selector allows all commands, keys and channels.
    pub(super) fn is_unrestricted(&self) -> bool {
        self.allowed.is_all()
            && self.permission.keys.is_none()
            && self.permission.channels.is_none()
    }

    /// Applies one rule.
    pub(super) fn apply(&mut self, rule: &[u8]) -> Result<(), UserError> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        match rule {
            _ if is("allkeys") || is("~*") => self.permission.keys = None,
            _ if is("resetkeys") => self.permission.keys = Some(Vec::new()),
            _ if is("allchannels") || is("&*") => self.permission.channels = None,
            _ if is("resetchannels") => self.permission.channels = Some(Vec::new()),
            _ if is("allcommands") => self.allow(Allowed::all(true, self.catalog())),
            _ if is("nocommands") => self.allow(Allowed::all(false, self.catalog())),
            // Accepted and ignored: Valkey lists `alldbs` for every user without restrictions on databases.
            _ if is("alldbs") => {}
            [b'd' | b'D', b'b' | b'B', b'=', ..] => return Err(UserError::Databases),
            _ if is("resetdbs") => return Err(UserError::Databases),
            [b'~', pattern @ ..] => self.add_keys(pattern, true, true)?,
            [b'%', rest @ ..] => {
                let end = rest.iter().position(|byte| *byte == b'~');
                let (access, pattern) = rest.split_at(end.unwrap_or(rest.len()));
                let (read, write) = match &*access.to_ascii_uppercase() {
                    b"R" => (true, false),
                    b"W" => (false, true),
                    b"RW" | b"WR" => (true, true),
                    _ => return Err(UserError::Syntax),
                };
                self.add_keys(pattern.get(1..).unwrap_or_default(), read, write)?;
            }
            [b'&', pattern @ ..] => {
                let channels = self
                    .permission
                    .channels
                    .as_mut()
                    .ok_or(UserError::AllChannels)?;
                let pattern = checked(pattern)?.to_vec();
                if !channels.contains(&pattern) {
                    channels.push(pattern);
                }
            }
            [sign @ (b'+' | b'-'), name @ ..] => {
                let name = std::str::from_utf8(name).map_err(|_| UserError::UnknownCommand)?;
                let mut allowed = self.allowed.clone();
                allowed.apply(*sign == b'+', name)?;
                self.allow(allowed);
            }
            _ => return Err(UserError::Syntax),
        }
        Ok(())
    }

    fn add_keys(&mut self, pattern: &[u8], read: bool, write: bool) -> Result<(), UserError> {
        let keys = self.permission.keys.as_mut().ok_or(UserError::AllKeys)?;
        let pattern = checked(pattern)?;
        match keys.iter_mut().find(|there| there.pattern == pattern) {
            Some(there) => {
                there.read |= read;
                there.write |= write;
            }
            None => keys.push(KeyPattern {
                pattern: pattern.to_vec(),
                read,
                write,
            }),
        }
        Ok(())
    }

    fn allow(&mut self, allowed: Allowed) {
        self.permission.commands = allowed.commands();
        self.allowed = allowed;
    }

    /// The permissions that result from the rules.
    pub(super) fn permission(&self) -> &Permission {
        &self.permission
    }

    /// The command rules, as `ACL GETUSER` shows them.
    pub fn describe_commands(&self) -> String {
        self.allowed.describe()
    }

    /// The key rules, as `ACL GETUSER` shows them.
    pub fn describe_keys(&self) -> Vec<u8> {
        let Some(patterns) = &self.permission.keys else {
            return b"~*".to_vec();
        };
        let words = patterns.iter().map(|key| {
            let access: &[u8] = match (key.read, key.write) {
                (true, false) => b"%R~",
                (false, _) => b"%W~",
                (true, true) => b"~",
            };
            [access, &key.pattern].concat()
        });
        words.collect::<Vec<_>>().join(&b' ')
    }

    /// The channel rules, as `ACL GETUSER` shows them.
    pub fn describe_channels(&self) -> Vec<u8> {
        let Some(patterns) = &self.permission.channels else {
            return b"&*".to_vec();
        };
        let words = patterns.iter().map(|pattern| [b"&", &**pattern].concat());
        words.collect::<Vec<_>>().join(&b' ')
    }

    /// The rules that recreate this selector from an empty one.
    pub(super) fn describe(&self) -> Vec<u8> {
        let mut words = Vec::new();
        let keys = self.describe_keys();
        if !keys.is_empty() {
            words.push(keys);
        }
        if self.permission.channels.is_some() {
            words.push(b"resetchannels".to_vec());
        }
        let channels = self.describe_channels();
        if !channels.is_empty() {
            words.push(channels);
        }
        words.push(self.describe_commands().into_bytes());
        words.join(&b' ')
    }
}

/// Rejects a pattern with whitespace, because stored rules are separated by spaces.
fn checked(pattern: &[u8]) -> Result<&[u8], UserError> {
    let is_plain = |byte: &u8| !byte.is_ascii_whitespace() && *byte != 0 && *byte != 0x0b;
    match pattern.iter().all(is_plain) {
        true => Ok(pattern),
        false => Err(UserError::Syntax),
    }
}
