//! Parses a script's shebang line (`#!lua flags=...`), which names its engine and flags.

use command_spec::Reply;
use command_spec::reply::OOM;
use keyspace::Keyspace;
use script::FLAGS;

/// The flags in a script's shebang line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScriptFlags {
    /// Whether the script has a shebang line.
    pub(crate) has_flags: bool,
    /// `no-writes`: the script may only read.
    pub(super) no_writes: bool,
    /// `allow-oom`: the script may run on a full shard.
    pub(crate) allow_oom: bool,
}

impl ScriptFlags {
    /// The flags of a script that declares itself read-only.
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

    /// Returns `OOM` on a full shard if the script has a shebang line with neither `no-writes` nor `allow-oom`.
    pub(super) fn check_memory(self, keyspace: &Keyspace) -> Result<(), Reply<'static>> {
        let may_add_data = self.has_flags && !self.no_writes && !self.allow_oom;
        match may_add_data && keyspace.is_full() {
            true => Err(OOM),
            false => Ok(()),
        }
    }
}

/// Parses the shebang line, if there is one.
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
