//! What a user may do: commands, on some keys and channels.
//!
//! Sessions make permissions of the rules of Redis, and check calls by them before they run. What a script calls is known
//! only while it runs, and that is on each replica; so the permissions of a caller whom rules hold back stand in the log
//! with the call, in the form of [`Permission::encode`]. They name commands, not categories: another version of this program
//! may have put a command elsewhere.

use base::varint;
use command::codec::LogError;
use command::split::Split;
use command::{KeyFlags, Role, Spec, glob};
use datatypes::sort;

/// Allows a call if all of it is allowed. A user may have several, and needs one that allows a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// The commands.
    pub commands: AllowedCommands,
    /// The keys; none for all.
    pub keys: Option<Vec<KeyPattern>>,
    /// Patterns of channels; none for all.
    pub channels: Option<Vec<Vec<u8>>>,
}

/// A set of commands: all or none, but for exceptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowedCommands {
    /// Whether a command is allowed that is no exception.
    pub all: bool,
    /// By their names.
    pub exceptions: Vec<Exception>,
}

/// A command that differs from the others, or whose subcommands differ from itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exception {
    /// Its name, in lower case.
    pub name: Vec<u8>,
    /// Whether it differs from [`AllowedCommands::all`].
    pub itself: bool,
    /// With these subcommands, or other first arguments, it is what it is not otherwise.
    pub but_with: Vec<Vec<u8>>,
}

/// Keys, and what may be done with them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPattern {
    /// As of KEYS.
    pub pattern: Vec<u8>,
    /// Their data may be seen.
    pub read: bool,
    /// They may be changed.
    pub write: bool,
}

/// Why a call is not allowed; the greater reason says more. Places are those of arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// Its command.
    Command,
    /// The key there.
    Key(usize),
    /// The channel there.
    Channel(usize),
    /// Keys that an option of `SORT` finds by a pattern: for that all must be readable.
    Pattern(&'static str),
}

/// What the caller of `SORT` is told who may not use that option.
pub fn refused_option(option: &str) -> String {
    format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")
}

/// Whether one of the permissions allows a call; `spec` is the record that it falls under.
///
/// # Errors
/// The reason that comes closest to a permission.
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
        if !spec.flags.contains(command::Flags::NO_AUTH) && !self.commands.allow(spec.name, args) {
            return Err(Denied::Command);
        }
        if let Some(patterns) = &self.keys {
            let mut keys = spec.keys_of(args);
            // A shard channel is routed like a key, and is none.
            if let Some((place, _)) = keys.find(|(place, flags)| {
                !flags.contains(KeyFlags::NOT_KEY)
                    && !patterns
                        .iter()
                        .any(|pattern| pattern.allows(args[*place], *flags))
            }) {
                return Err(Denied::Key(place));
            }
        }
        if !self.reads_all_keys()
            && spec.split == Split::ByPattern
            && let Some((option, _)) = sort::patterns(args).next()
        {
            return Err(Denied::Pattern(option));
        }
        if let Some((mut places, are_patterns)) = channels_of(spec, args)
            && let Some(place) =
                places.find(|place| !self.allows_channel(args[*place], are_patterns))
        {
            return Err(Denied::Channel(place));
        }
        Ok(())
    }

    fn reads_all_keys(&self) -> bool {
        let is_any = |key: &KeyPattern| key.read && key.pattern == b"*";
        self.keys
            .as_ref()
            .is_none_or(|keys| keys.iter().any(is_any))
    }

    /// Whether a channel may be used. A pattern to listen to is allowed only as it stands.
    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.channels.as_ref().is_none_or(|patterns| {
            patterns.iter().any(|pattern| match is_pattern {
                true => pattern == channel,
                false => glob::matches(pattern, channel) == Some(true),
            })
        })
    }

    /// Appends the permission: a byte and the number of the exceptions; each has its name, a byte, and its first
    /// arguments. Then keys and channels, each as a number, 0 standing for all and 1 for none, and the patterns; a key's
    /// has a byte before it. Numbers are varints, and what has a length comes after it.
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

    /// Takes a permission from the front.
    ///
    /// # Errors
    /// When the bytes are not what [`Permission::encode`] writes.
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
    /// Whether a call is allowed; the name is that of the record that it falls under.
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

/// The places of the channels that a call names, if it is one that needs to be allowed to use them, and whether they are patterns.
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

/// A list, or none for everything.
fn take_some<T>(
    bytes: &mut &[u8],
    take: impl FnMut(&mut &[u8]) -> Result<T, LogError>,
) -> Result<Option<Vec<T>>, LogError> {
    match varint::take(bytes)? {
        0 => Ok(None),
        count => take_counted(bytes, count - 1, take).map(Some),
    }
}

/// What the number promises may not be there, so nothing is reserved for it.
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
