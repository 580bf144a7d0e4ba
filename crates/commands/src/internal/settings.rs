//! Settings of the whole cluster: how they get into the logs of its shards.
//!
//! Clients never call the two commands here; sessions make them of `CONFIG SET`. [`CONFIGURE`] changes the settings on shard 0,
//! which has all of them, and [`ADOPT`] tells another shard what matters to its data. That a text fits its name is for the
//! session to check; the shards keep what they are given.

use base::{Db, Feature};
use command::argument::{Outcome, SYNTAX, parse_integer};
use command::{Command, Loads, Reply, WriteContext, internal, writes};
use keyspace::{Settings, SettingsFull, ShardState};

/// Changes settings, all or none. The arguments are pairs of a name and what [`text`] or [`NOTHING`] gives; the reply is all
/// settings as [`Settings::encode`] writes them. With [`IF_VERSION`] as the first name, the text is the version that the settings
/// must have; if it is another one nothing changes, and the reply is an array with all settings. From format 3 on, the reply at
/// the right version is `OK`, because the caller can work out the result, and [`OR_IF_TEXT`] may follow.
pub static CONFIGURE: Command =
    internal(280, "configure", -3, writes!(configure)).loading(Loads::Nothing);

/// Tells a shard the settings that matter to data: [`Settings::of_data`], encoded.
pub static ADOPT: Command = internal(281, "adopt", 2, writes!(adopt)).loading(Loads::Nothing);

/// In the place of a text: what was set under the name is forgotten.
pub const NOTHING: &[u8] = b"";

/// In the place of a name: the changes are made of what the settings were at a version.
pub const IF_VERSION: &str = "";

/// In the place of the name after [`IF_VERSION`]: at another version, it suffices that the first of the changed settings has this text.
pub const OR_IF_TEXT: &str = " ";

const SET: u8 = b'=';

const FULL: Reply<'static> = Reply::refusal(
    "ERR the cluster settings would exceed 1 MiB, including ACL users; free space with ACL DELUSER",
);

/// Refuses a change of settings that would leave fewer than the present `count` of databases.
///
/// # Errors
/// The reason.
pub fn check_db_count(name: &str, text: Option<&[u8]>, count: usize) -> Result<(), String> {
    let wanted = text.and_then(parse_integer).unwrap_or(Db::COUNT_MIN as i64);
    match name == "databases" && wanted < count as i64 {
        true => Err(format!(
            "databases is {count} and can only be raised, because a lower number could hide keys"
        )),
        false => Ok(()),
    }
}

/// A text as [`CONFIGURE`] takes it.
pub fn text(text: &[u8]) -> Vec<u8> {
    [&[SET], text].concat()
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
        let name = std::str::from_utf8(name).map_err(|_| SYNTAX)?;
        let text = match text.split_first() {
            None => None,
            Some((&SET, text)) => Some(text),
            Some(_) => return Err(SYNTAX),
        };
        // The session has checked it too, but may not have known the latest value.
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
    state.adopt_settings(Settings::decode(args[1]).map_err(|_| SYNTAX)?);
    Ok(Reply::Ok)
}

#[cfg(test)]
mod tests {

    use base::{Format, Timestamp};
    use command::apply::apply;
    use command::codec;

    use super::*;
    use crate::cross::logged;

    /// Through the form that it has in the log.
    fn run(keyspace: &mut ShardState, command: &Command, args: &[&[u8]]) -> Reply<'static> {
        let mut bytes = Vec::new();
        codec::encode(&mut bytes, command.id, Db::default(), args);
        let (mut rest, mut args) = (bytes.as_slice(), Vec::new());
        let (command, db) = logged::decode(&mut rest, &mut args).unwrap();
        let meter = command::Meter::default();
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

        let taken_away: [&[u8]; 2] = [entries, NOTHING];
        run(&mut first, &CONFIGURE, &taken_away);
        assert_eq!(first.limits().set_max_intset_entries, 512);
    }
}
