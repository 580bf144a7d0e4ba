//! ACL permissions: the commands, keys and channels that a user may use.
//!
//! Sessions compile Redis ACL rules into permissions, and check each call before it runs. A script's calls are known only while it runs,
//! which happens on every replica. So the permissions of a restricted caller are logged with the call, as [`Permission::encode`] writes
//! them. They name commands rather than categories, because another version may categorize a command differently.

use base::varint;
use command_spec::codec::LogError;
use command_spec::split::Split;
use command_spec::{KeyFlags, Role, Spec, glob};
use handlers::sort;

/// Allows a call if its command, keys and channels are all allowed. A user may have several permissions, and one must allow the call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// The allowed commands.
    pub commands: AllowedCommands,
    /// The allowed key patterns; `None` allows all keys.
    pub keys: Option<Vec<KeyPattern>>,
    /// The allowed channel patterns; `None` allows all channels.
    pub channels: Option<Vec<Vec<u8>>>,
}

/// A set of commands, stored as a default and its exceptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowedCommands {
    /// Whether a command that has no exception is allowed.
    pub all: bool,
    /// The exceptions, sorted by name.
    pub exceptions: Vec<Exception>,
}

/// A command that differs from the default, or whose subcommands differ from the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exception {
    /// The command's name, in lower case.
    pub name: Vec<u8>,
    /// Whether the command itself differs from [`AllowedCommands::all`].
    pub itself: bool,
    /// The subcommands, or other first arguments, for which the command's permission is inverted.
    pub but_with: Vec<Vec<u8>>,
}

/// A key pattern and the access that it allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPattern {
    /// A glob pattern, as for KEYS.
    pub pattern: Vec<u8>,
    /// Whether matching keys may be read.
    pub read: bool,
    /// Whether matching keys may be written.
    pub write: bool,
}

/// Why a call is denied. Later variants are more specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The command is not allowed.
    Command,
    /// The key at this argument index is not allowed.
    Key(usize),
    /// The channel at this argument index is not allowed.
    Channel(usize),
    /// This `SORT` option finds keys by a pattern, which requires read access to all keys.
    Pattern(&'static str),
}

/// The error for a `SORT` option that the caller may not use.
pub fn refused_option(option: &str) -> String {
    format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")
}

/// Checks that one of the permissions allows a call. `spec` is the record of the called command or subcommand.
///
/// # Errors
/// The most specific reason among those of the permissions.
pub fn check<'p>(
    permissions: impl IntoIterator<Item = &'p Permission>,
    spec: &'static Spec,
    args: &[&[u8]],
) -> Result<(), Denied> {
    let mut denied = Denied::Command;
    for permission in permissions {
        match permission.check(spec, args) {
            Ok(()) => return Ok(()),
            Err(reason) => denied = denied.max(reason),
        }
    }
    Err(denied)
}

impl Permission {
    fn check(&self, spec: &'static Spec, args: &[&[u8]]) -> Result<(), Denied> {
        if !spec.flags.contains(command_spec::Flags::NO_AUTH)
            && !self.commands.allow(spec.name, args)
        {
            return Err(Denied::Command);
        }
        if let Some(patterns) = &self.keys {
            let mut keys = spec.keys_of(args);
            // A shard channel is routed like a key, but key patterns do not apply to it.
            if let Some((position, _)) = keys.find(|(position, flags)| {
                !flags.contains(KeyFlags::NOT_KEY)
                    && !patterns
                        .iter()
                        .any(|pattern| pattern.allows(args[*position], *flags))
            }) {
                return Err(Denied::Key(position));
            }
        }
        if !self.reads_all_keys()
            && spec.split == Split::ByPattern
            && let Some((option, _)) = sort::patterns(args).next()
        {
            return Err(Denied::Pattern(option));
        }
        if let Some((mut positions, are_patterns)) = channels_of(spec, args)
            && let Some(position) =
                positions.find(|position| !self.allows_channel(args[*position], are_patterns))
        {
            return Err(Denied::Channel(position));
        }
        Ok(())
    }

    fn reads_all_keys(&self) -> bool {
        let is_any = |key: &KeyPattern| key.read && key.pattern == b"*";
        self.keys
            .as_ref()
            .is_none_or(|keys| keys.iter().any(is_any))
    }

    /// Whether a channel may be used. A subscription pattern is allowed only if it equals an allowed pattern literally.
    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.channels.as_ref().is_none_or(|patterns| {
            patterns.iter().any(|pattern| match is_pattern {
                true => pattern == channel,
                false => glob::matches(pattern, channel) == Some(true),
            })
        })
    }

    /// Appends the encoded permission. Numbers are varints, and strings are length-prefixed.
    ///
    /// - Commands: the `all` byte and the number of exceptions; for each its name, the `itself` byte, and its counted first arguments.
    /// - Keys, then channels: 0 for unrestricted, or the number of patterns plus 1, then the patterns. An access byte precedes each key
    ///   pattern.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.commands.all));
        varint::put(out, self.commands.exceptions.len() as u64);
        for exception in &self.commands.exceptions {
            varint::put_bytes(out, &exception.name);
            out.push(u8::from(exception.itself));
            varint::put(out, exception.but_with.len() as u64);
            exception
                .but_with
                .iter()
                .for_each(|arg| varint::put_bytes(out, arg));
        }
        varint::put(
            out,
            self.keys.as_ref().map_or(0, |keys| keys.len() as u64 + 1),
        );
        for key in self.keys.iter().flatten() {
            out.push(u8::from(key.read) | u8::from(key.write) << 1);
            varint::put_bytes(out, &key.pattern);
        }
        let channels = self.channels.as_ref();
        varint::put(out, channels.map_or(0, |all| all.len() as u64 + 1));
        channels
            .into_iter()
            .flatten()
            .for_each(|channel| varint::put_bytes(out, channel));
    }

    /// Decodes a permission from the front of `bytes`.
    ///
    /// # Errors
    /// If the bytes are not the output of [`Permission::encode`].
    pub fn decode(bytes: &mut &[u8]) -> Result<Permission, LogError> {
        let all = take_bits(bytes, 1)? == 1;
        let exceptions = take_list(bytes, |bytes| {
            Ok(Exception {
                name: take_text(bytes)?,
                itself: take_bits(bytes, 1)? == 1,
                but_with: take_list(bytes, take_text)?,
            })
        })?;
        Ok(Permission {
            commands: AllowedCommands { all, exceptions },
            keys: take_some(bytes, |bytes| {
                let access = take_bits(bytes, 3)?;
                Ok(KeyPattern {
                    pattern: take_text(bytes)?,
                    read: access & 1 != 0,
                    write: access & 2 != 0,
                })
            })?,
            channels: take_some(bytes, take_text)?,
        })
    }
}

impl AllowedCommands {
    /// Whether a call is allowed. `name` is the full name of the called command or subcommand.
    fn allow(&self, name: &str, args: &[&[u8]]) -> bool {
        let name = name.split('|').next().unwrap_or(name).as_bytes();
        let by_name = |exception: &Exception| exception.name.as_slice().cmp(name);
        let Ok(found) = self.exceptions.binary_search_by(by_name) else {
            return self.all;
        };
        let exception = &self.exceptions[found];
        let is_first = |arg: &Vec<u8>| {
            args.get(1)
                .is_some_and(|first| first.eq_ignore_ascii_case(arg))
        };
        self.all ^ exception.itself ^ exception.but_with.iter().any(is_first)
    }
}

impl KeyPattern {
    fn allows(&self, key: &[u8], flags: KeyFlags) -> bool {
        let reads = flags.contains(KeyFlags::ACCESS);
        let writes = [KeyFlags::INSERT, KeyFlags::DELETE, KeyFlags::UPDATE];
        let writes = writes.into_iter().any(|flag| flags.contains(flag));
        (self.read || !reads)
            && (self.write || !writes)
            && glob::matches(&self.pattern, key) == Some(true)
    }
}

/// The positions of a call's channels, and whether they are patterns. `None` if the call needs no channel permission.
fn channels_of(spec: &Spec, call: &[&[u8]]) -> Option<(std::ops::Range<usize>, bool)> {
    match spec.role {
        Role::Publish => Some((1..2, false)),
        Role::Subscribe => Some((1..call.len(), false)),
        Role::SubscribePatterns => Some((1..call.len(), true)),
        _ => None,
    }
}

fn take_bits(bytes: &mut &[u8], most: u8) -> Result<u8, LogError> {
    let (&bits, rest) = bytes.split_first().ok_or(LogError::Truncated)?;
    *bytes = rest;
    match bits <= most {
        true => Ok(bits),
        false => Err(LogError::Malformed),
    }
}

fn take_text(bytes: &mut &[u8]) -> Result<Vec<u8>, LogError> {
    Ok(varint::take_bytes(bytes)?.to_vec())
}

fn take_list<T>(
    bytes: &mut &[u8],
    take: impl FnMut(&mut &[u8]) -> Result<T, LogError>,
) -> Result<Vec<T>, LogError> {
    let count = varint::take(bytes)?;
    take_counted(bytes, count, take)
}

/// Decodes a list of patterns; `None` means unrestricted.
fn take_some<T>(
    bytes: &mut &[u8],
    take: impl FnMut(&mut &[u8]) -> Result<T, LogError>,
) -> Result<Option<Vec<T>>, LogError> {
    match varint::take(bytes)? {
        0 => Ok(None),
        count => take_counted(bytes, count - 1, take).map(Some),
    }
}

/// Decodes `count` items. The count is untrusted, so no capacity is reserved for it.
fn take_counted<T>(
    bytes: &mut &[u8],
    count: u64,
    mut take: impl FnMut(&mut &[u8]) -> Result<T, LogError>,
) -> Result<Vec<T>, LogError> {
    (0..count).map(|_| take(bytes)).collect()
}

#[cfg(test)]
mod tests {

    use super::*;

    fn text(text: &str) -> Vec<u8> {
        text.into()
    }

    fn permission() -> Permission {
        let exception = |name: &str, itself: bool, but_with: &[&str]| Exception {
            name: text(name),
            itself,
            but_with: but_with.iter().map(|arg| text(arg)).collect(),
        };
        Permission {
            commands: AllowedCommands {
                all: true,
                exceptions: vec![
                    exception("config", true, &["get"]),
                    exception("flushall", true, &[]),
                    exception("object", false, &["freq"]),
                ],
            },
            keys: Some(vec![KeyPattern {
                pattern: text("a*"),
                read: true,
                write: false,
            }]),
            channels: Some(Vec::new()),
        }
    }

    #[test]
    fn exceptions_hold_for_commands_and_for_first_arguments() {
        let allowed = permission().commands;
        for (call, expected) in [
            ("get a", true),
            ("flushall", false),
            ("config set a b", false),
            ("config GET a", true),
            ("object encoding a", true),
            ("object freq a", false),
        ] {
            let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
            let name = call.split(' ').next().unwrap();
            assert_eq!(allowed.allow(name, &args), expected, "{call}");
        }
    }

    #[test]
    fn what_is_written_is_read_and_what_is_cut_is_refused() {
        let mut other = permission();
        (other.keys, other.channels) = (None, None);
        for permission in [permission(), other] {
            let mut bytes = Vec::new();
            permission.encode(&mut bytes);
            let mut rest = bytes.as_slice();
            assert_eq!(Permission::decode(&mut rest), Ok(permission));
            assert!(rest.is_empty());
            for length in 0..bytes.len() {
                assert!(Permission::decode(&mut &bytes[..length]).is_err());
            }
        }
        let endless = b"\x01\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
        assert_eq!(
            Permission::decode(&mut &endless[..]),
            Err(LogError::Truncated)
        );
    }
}
