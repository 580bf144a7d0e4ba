//! Internal commands that copy function libraries from shard 0 to the other shards (format 2).
//!
//! A *generation* is the version number of a shard's libraries. A *state* encodes all of them: the generation as a little-endian u64, then
//! each library's name and source, each with its length as a u32.

use std::collections::BTreeMap;

use base::Feature;
use base::field::{DecodeError, Fields, put_record, put_u64};
use command_spec::argument::{Outcome, SYNTAX, is, owned};
use command_spec::{Command, Handler, Loads, Reply, WriteContext, internal, writes};
use keyspace::ShardState;

use crate::scripts::functions::function_names;

/// Raises shard 0's generation above the u64 in its argument, or above 0, and returns it as an integer.
pub static ADVANCE: Command =
    internal(400, "libraries-advance", -1, writes!(advance)).loading(Loads::Nothing);
/// Replaces all libraries with the state in its argument, if that has a later generation.
///
/// Its arguments may instead be two generations as u64, a name and a source. If the shard has the first generation, it stores that one
/// library and moves to the second generation. The reply is null if the shard is still below the second. From format 3 on, [`DELETE`], two
/// generations and a name remove a library in the same way; earlier formats refuse that.
pub static ADOPT: Command =
    internal(401, "libraries-adopt", -1, writes!(adopt)).loading(Loads::Nothing);
/// Returns the state.
pub static STATE: Command = internal(
    402,
    "libraries-state",
    -1,
    Handler::Read(|state, _, _| encode_state(state)),
)
.loading(Loads::Nothing);
/// Returns the generation as an integer. If the argument is an earlier generation, and the shard's libraries are a
/// [copy](keyspace::Scripts::is_copy) of shard 0's, returns the state instead. Nodes before 0.4.0 ignore the argument.
pub static GENERATION: Command = internal(
    403,
    "libraries-generation",
    -1,
    Handler::Read(|state, args, _| {
        let generation = state.scripts.generation();
        match args.get(1).map(|known| Fields(known).u64("generation")) {
            Some(Ok(known)) if known < generation && state.scripts.is_copy() => encode_state(state),
            _ => Reply::Integer(generation.cast_signed()),
        }
    }),
)
.loading(Loads::Nothing);

/// The first argument of an [`ADOPT`] that removes a library. It is shorter than a generation, so the two cannot be confused.
pub const DELETE: &[u8] = b"delete";

/// The reply of success to a `FUNCTION LOAD`, `DELETE` or `RESTORE`, if the libraries are already as it would leave them. The cluster port
/// returns it in place of the error of such a call. `listed` is the reply to `FUNCTION LIST WITHCODE`.
pub fn reply_if_in_effect(args: &[&[u8]], listed: &Reply<'_>) -> Option<Reply<'static>> {
    let Reply::Array(listed) = listed else {
        return None;
    };
    let mut libraries = listed.iter().filter_map(|library| match library {
        Reply::Map(fields) => match &fields[..] {
            [(_, Reply::Bulk(name)), .., (_, Reply::Bulk(source))] => Some((&**name, &**source)),
            _ => None,
        },
        _ => None,
    });
    match args[1..] {
        [verb, source] if is(verb, "LOAD") => {
            let (name, _) = libraries.find(|(_, kept)| *kept == source)?;
            Some(owned(name))
        }
        [verb, name] if is(verb, "DELETE") => {
            libraries.all(|(kept, _)| kept != name).then_some(Reply::Ok)
        }
        [verb, payload, ref policy @ ..]
            if is(verb, "RESTORE")
                && policy.len() <= 1
                && policy.iter().all(|policy| is(policy, "APPEND")) =>
        {
            let sources = rdb::read_libraries(rdb::open(payload).ok()?).ok()?;
            let is_kept = |source: &[u8]| libraries.clone().any(|(_, kept)| kept == source);
            sources.iter().all(|it| is_kept(it)).then_some(Reply::Ok)
        }
        _ => None,
    }
}

fn encode_state(state: &ShardState) -> Reply<'static> {
    let mut out = Vec::new();
    put_u64(&mut out, state.scripts.generation());
    for (name, source) in state.scripts.libraries() {
        put_record(&mut out, |out| out.extend_from_slice(name));
        put_record(&mut out, |out| out.extend_from_slice(source));
    }
    Reply::Bulk(out.into())
}

fn advance(state: &mut ShardState, args: &[&[u8]], _: WriteContext) -> Outcome<'static> {
    let floor = args
        .get(1)
        .map_or(Ok(0), |floor| Fields(floor).u64("floor"))
        .map_err(|_| SYNTAX)?;
    state.scripts.raise_generation(floor, state.stamp());
    Ok(Reply::Integer(state.scripts.generation().cast_signed()))
}

fn adopt(state: &mut ShardState, args: &[&[u8]], _: WriteContext) -> Outcome<'static> {
    let one = match *args {
        [_, DELETE, before, after, name] if state.format().has(Feature::Deltas) => {
            Some((before, after, name, None))
        }
        [_, before, after, name, source] => Some((before, after, name, Some(source))),
        _ => None,
    };
    if let Some((before, after, name, source)) = one {
        let number = |bytes: &[u8]| Fields(bytes).u64("generation").map_err(|_| SYNTAX);
        let (before, after) = (number(before)?, number(after)?);
        if state.scripts.generation() == before && before < after {
            state.adopt_library(after, name, source.map(Into::into), function_names);
        }
        return Ok(match state.scripts.generation() >= after {
            true => Reply::Ok,
            false => Reply::Null,
        });
    }
    let decode = |mut fields: Fields<'_>| -> Result<_, DecodeError> {
        let (generation, mut libraries) = (fields.u64("generation")?, BTreeMap::new());
        while !fields.rest().is_empty() {
            let name = fields.record("name")?.rest().to_vec();
            let source = fields.record("source")?.rest();
            // Reuse the allocation of an unchanged source, because compiled libraries are cached by the address of their source.
            let unchanged = state
                .scripts
                .libraries()
                .get(&name)
                .filter(|kept| ***kept == *source);
            libraries.insert(name, unchanged.cloned().unwrap_or_else(|| source.into()));
        }
        Ok((generation, libraries))
    };
    let (generation, libraries) = decode(Fields(args.get(1).ok_or(SYNTAX)?)).map_err(|_| SYNTAX)?;
    state.scripts.adopt_libraries(generation, libraries);
    Ok(Reply::Ok)
}
