//! Replicates the cluster-wide settings through the logs of the shards.
//!
//! Clients never call the two commands here; sessions translate `CONFIG SET` into them. [`CONFIGURE`] changes the settings on shard 0,
//! which stores all of them, and [`ADOPT`] sends another shard the settings that affect its data. The session validates each value; the
//! shards store what they receive.

use base::{Db, Feature};
use command_spec::argument::{Outcome, SYNTAX, parse_integer};
use command_spec::{Command, Loads, Reply, WriteContext, internal, writes};
use keyspace::{Settings, SettingsFull, ShardState};

/// Changes settings atomically. The arguments are pairs of a name and either a [`text`] or [`NOTHING`]. The reply is all settings, as
/// [`Settings::encode`] writes them.
///
/// If the first name is [`IF_VERSION`], its text is the version that the settings must have. At any other version nothing changes, and the
/// reply is an array with all settings. From format 3 on, the reply at the expected version is `OK`, because the caller can compute the
/// result, and [`OR_IF_TEXT`] may follow.
pub static CONFIGURE: Command =
    internal(280, "configure", -3, writes!(configure)).loading(Loads::Nothing);

/// Sends a shard the settings that affect data: [`Settings::of_data`], encoded.
///
/// From format 5 on, the arguments may instead be two versions, and the pairs of [`CONFIGURE`] that lead from the first to the second. The
/// reply is then null if the shard's version is still below the second after the call.
pub static ADOPT: Command = internal(281, "adopt", -2, writes!(adopt)).loading(Loads::Nothing);

/// A value for [`CONFIGURE`] that unsets the setting.
pub const NOTHING: &[u8] = b"";

/// A pseudo-name for [`CONFIGURE`] that makes the changes conditional on the settings' version.
pub const IF_VERSION: &str = "";

/// A pseudo-name that may follow [`IF_VERSION`]: the changes also apply at another version, if the first changed setting currently has this
/// text.
pub const OR_IF_TEXT: &str = " ";

const SET: u8 = b'=';

/// The reply to a change that would make the settings too large.
pub const FULL: Reply<'static> = Reply::refusal(
    "ERR the cluster settings would exceed 1 MiB, including ACL users; free space with ACL DELUSER",
);

/// Checks that a change of settings keeps at least the current `count` of databases.
///
/// # Errors
/// A message for the client if the change would lower the count.
pub fn check_db_count(name: &str, text: Option<&[u8]>, count: usize) -> Result<(), String> {
    let wanted = text.and_then(parse_integer).unwrap_or(Db::COUNT_MIN as i64);
    match name == "databases" && wanted < count as i64 {
        true => Err(format!(
            "databases is {count} and can only be raised, because a lower number could hide keys"
        )),
        false => Ok(()),
    }
}

/// Encodes a value for [`CONFIGURE`].
pub fn text(text: &[u8]) -> Vec<u8> {
    [&[SET], text].concat()
}

/// A name, and its new text if it has one.
type Change<'a> = (&'a str, Option<&'a [u8]>);

fn change([name, text]: [&[u8]; 2]) -> Result<Change<'_>, Reply<'static>> {
    let name = std::str::from_utf8(name).map_err(|_| SYNTAX)?;
    match text.split_first() {
        None => Ok((name, None)),
        Some((&SET, text)) => Ok((name, Some(text))),
        Some(_) => Err(SYNTAX),
    }
}

fn configure(state: &mut ShardState, args: &[&[u8]], _: WriteContext) -> Outcome<'static> {
    let (mut pairs, []) = args[1..].as_chunks::<2>() else {
        return Err(SYNTAX);
    };
    let (version, mut is_known) = (state.settings().version(), false);
    if let Some((&[name, expected], rest)) = pairs.split_first()
        && name == IF_VERSION.as_bytes()
    {
        let (is_at_version, has_deltas) = (
            expected == text(version.to_string().as_bytes()),
            state.format().has(Feature::Deltas),
        );
        let mut has_text = false;
        pairs = rest;
        if let [[condition, expected], [name, _], ..] = *rest
            && condition == OR_IF_TEXT.as_bytes()
            && has_deltas
        {
            let name = std::str::from_utf8(name).map_err(|_| SYNTAX)?;
            let present = state.settings().get(name);
            (pairs, has_text) = (&rest[1..], expected == present.map_or(Vec::new(), text));
        }
        if !is_at_version && !has_text {
            return Ok(Reply::Array(vec![all_settings(state)]));
        }
        is_known = is_at_version && has_deltas;
    }
    let mut changes = Vec::with_capacity(pairs.len());
    for &[name, text] in pairs {
        let (name, text) = change([name, text])?;
        // The session has checked the number of databases too, but may not have known the latest value.
        check_db_count(name, text, state.db_count())
            .map_err(|why| Reply::error(format_args!("ERR {why}")))?;
        changes.push((name, text));
    }
    let changed = state.change_settings(&changes);
    changed.map_err(|SettingsFull| FULL)?;
    Ok(match is_known {
        true => Reply::Ok,
        false => all_settings(state),
    })
}

fn all_settings(state: &ShardState) -> Reply<'static> {
    Reply::Bulk(state.settings().encoded().to_vec().into())
}

fn adopt(state: &mut ShardState, args: &[&[u8]], _: WriteContext) -> Outcome<'static> {
    let ([versions, pairs @ ..], []) = args[1..].as_chunks::<2>() else {
        state.adopt_settings(Settings::decode(args[1]).map_err(|_| SYNTAX)?);
        return Ok(Reply::Ok);
    };
    let [Some(from), Some(to)] = versions.map(|it| parse_integer(it).map(i64::cast_unsigned))
    else {
        return Err(SYNTAX);
    };
    if state.settings().data_version() == from {
        let changes = pairs.iter().map(|pair| change(*pair));
        let changes = changes.collect::<Result<Vec<_>, _>>()?;
        state.adopt_settings(state.settings().of_data_at(to, &changes));
    }
    Ok(match state.settings().data_version() >= to {
        true => Reply::Ok,
        false => Reply::Null,
    })
}

#[cfg(test)]
mod tests {

    use base::{Format, Timestamp};
    use command_spec::apply::apply;
    use command_spec::codec;

    use super::*;
    use crate::cross::logged;

    /// Runs a command after a round trip through its log encoding.
    fn run(keyspace: &mut ShardState, command: &Command, args: &[&[u8]]) -> Reply<'static> {
        let mut bytes = Vec::new();
        codec::encode(&mut bytes, command.id, Db::default(), args);
        let (mut rest, mut args) = (bytes.as_slice(), Vec::new());
        let (command, db) = logged::decode(&mut rest, &mut args).unwrap();
        let meter = command_spec::Meter::default();
        let context = WriteContext::new(db, Timestamp::ZERO, 1, &meter);
        apply(keyspace, command, &args, context).reply
    }

    #[test]
    fn the_number_of_databases_never_falls() {
        let mut state = ShardState::new(1);
        for (value, is_refused, count) in [
            (&b"=64"[..], false, 64),
            (b"=63", true, 64),
            (NOTHING, true, 64),
            (b"=64", false, 64),
            (b"=256", false, 256),
        ] {
            let reply = run(&mut state, &CONFIGURE, &[b"databases", value]);
            assert_eq!((reply.is_error(), state.db_count()), (is_refused, count));
        }
    }

    #[test]
    fn all_are_changed_or_none_and_other_shards_adopt_them() {
        let (mut first, mut other) = (ShardState::new(1), ShardState::new(1));
        let entries = b"set-max-intset-entries";
        let args: [&[u8]; 4] = [entries, &text(b"3"), b"timeout", &text(b"")];
        let Reply::Bulk(all) = run(&mut first, &CONFIGURE, &args) else {
            panic!("it answers with all settings");
        };
        let settings = Settings::decode(&all).unwrap();
        assert_eq!(&settings, first.settings());
        assert_eq!(settings.get("timeout"), Some(&b""[..]));
        assert_eq!(first.limits().set_max_intset_entries, 3);
        for malformed in [&[entries, NOTHING, b"timeout"][..], &[entries, b"4"]] {
            assert_eq!(run(&mut first, &CONFIGURE, malformed), SYNTAX);
        }
        let large = text(&vec![b'x'; Settings::BYTES_MAX]);
        let too_much: [&[u8]; 4] = [entries, NOTHING, b"x", &large];
        assert_eq!(run(&mut first, &CONFIGURE, &too_much), FULL);
        assert_eq!(&settings, first.settings());

        let version = text(settings.version().to_string().as_bytes());
        let late: [&[u8]; 4] = [b"", &text(b"0"), b"timeout", &text(b"7")];
        assert_eq!(
            run(&mut first, &CONFIGURE, &late),
            Reply::Array(vec![Reply::Bulk(all.clone())])
        );
        assert_eq!(&settings, first.settings());
        let in_time: [&[u8]; 4] = [b"", &version, b"timeout", &text(b"")];
        first.set_format(Format::V2);
        assert_eq!(run(&mut first, &CONFIGURE, &in_time), Reply::Bulk(all));
        first.set_format(Format::V3);
        assert_eq!(run(&mut first, &CONFIGURE, &in_time), Reply::Ok);

        let mut of_data = Vec::new();
        settings.of_data().encode(&mut of_data);
        assert_eq!(run(&mut other, &ADOPT, &[&of_data]), Reply::Ok);
        assert_eq!(other.limits(), first.limits());
        assert_eq!(other.settings().get("timeout"), None);
        assert_eq!(run(&mut other, &ADOPT, &[b"x"]), SYNTAX);

        let (from, before) = (first.settings().data_version(), other.settings().clone());
        let change: [&[u8]; 2] = [entries, &text(b"5")];
        run(&mut first, &CONFIGURE, &change);
        let to = first.settings().data_version().to_string();
        for (from, reply, after) in [
            (from - 1, Reply::Null, before),
            (from, Reply::Ok, first.settings().of_data()),
        ] {
            let from = from.to_string();
            assert_eq!(
                run(
                    &mut other,
                    &ADOPT,
                    &[from.as_bytes(), to.as_bytes(), change[0], change[1]]
                ),
                reply
            );
            assert_eq!(other.settings(), &after);
        }
        let unset: [&[u8]; 2] = [entries, NOTHING];
        run(&mut first, &CONFIGURE, &unset);
        assert_eq!(first.limits().set_max_intset_entries, 512);
    }
}
