//! The first line of a script, if it begins with `#!`: who runs it, and what it does without.

use command::Reply;
use command::reply::OOM;
use keyspace::Keyspace;
use script::FLAGS;

/// What the first line says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScriptFlags {
    /// There is such a line.
    pub(crate) has_flags: bool,
    /// `no-writes`
    pub(super) no_writes: bool,
    /// `allow-oom`
    pub(crate) allow_oom: bool,
}

impl ScriptFlags {
    /// Of what only reads, and says so.
    pub(crate) const NO_WRITES: ScriptFlags = ScriptFlags {
        has_flags: true,
        no_writes: true,
        allow_oom: false,
    };

    /// The flags under which a read-only variant of EVAL runs the script.
    pub(super) fn for_read(self) -> Result<ScriptFlags, Reply<'static>> {
        match self.has_flags && !self.no_writes {
            true => Err(super::NOT_FOR_READS),
            false => Ok(ScriptFlags::NO_WRITES),
        }
    }

    /// Refuses what says that it writes, but not that it may do so in a full shard.
    pub(super) fn check_room(self, keyspace: &Keyspace) -> Result<(), Reply<'static>> {
        let needs_room = self.has_flags && !self.no_writes && !self.allow_oom;
        match needs_room && keyspace.is_full() {
            true => Err(OOM),
            false => Ok(()),
        }
    }
}

/// Reads the first line.
pub(super) fn parse(text: &[u8]) -> Result<ScriptFlags, Reply<'static>> {
    let mut flags = ScriptFlags::default();
    if !text.starts_with(b"#!") {
        return Ok(flags);
    }
    let Some(end) = memchr::memchr(b'\n', text) else {
        return Err(Reply::refusal("ERR Invalid script shebang"));
    };
    flags.has_flags = true;
    let line = String::from_utf8_lossy(&text[..end]);
    let mut words = line.split_whitespace();
    match words.next() {
        Some("#!lua") => {}
        Some(engine) => {
            return Err(Reply::error(format_args!(
                "ERR Unexpected engine in script shebang: {engine}"
            )));
        }
        None => return Err(Reply::refusal("ERR Invalid engine in script shebang")),
    }
    for word in words {
        let Some(list) = word.strip_prefix("flags=") else {
            return Err(Reply::error(format_args!(
                "ERR Unknown lua shebang option: {word}"
            )));
        };
        for flag in list.split(',').filter(|_| !list.is_empty()) {
            if !FLAGS.contains(&flag) {
                return Err(Reply::error(format_args!(
                    "ERR Unexpected flag in script shebang: {flag}"
                )));
            }
            flags.no_writes |= flag == FLAGS[0];
            flags.allow_oom |= flag == FLAGS[1];
        }
    }
    Ok(flags)
}
