//! Reads properties of the values at a path, such as their type or length.

use std::sync::LazyLock;

use command_spec::argument::{Outcome, is, owned, wrong_arity};
use command_spec::help::Pages;
use command_spec::reply::ELEMENT_BYTES;
use command_spec::{ReadContext, Reply};
use json::{Kind, Number, Path, View};
use keyspace::Keyspace;

use super::access::{
    Allowance, NO_ARRAY, NO_KEY, NO_PATH, NOT_A_STRING, by_protocol, clamp, integer, path_of,
    refusal,
};

const NO_OBJECT: Reply<'static> = Reply::refusal("ERR Path does not exist or not an object");

/// The replies of a `key [path]` read when it finds no value to read.
pub(super) struct Query {
    /// The replies if the key is absent: the first for a JSONPath, and the second for a path in the legacy syntax (no leading `$`).
    no_key: [Reply<'static>; 2],
    /// The reply if a legacy path has no match. If this is null, it is also the reply to a malformed legacy path.
    no_match: Reply<'static>,
    /// The type that the command reads, and the reply if the first match of a legacy path has another type.
    only: Option<(Kind, Reply<'static>)>,
}

impl Query {
    pub(super) const ANY: Query = Query {
        no_key: [Reply::Null, Reply::Null],
        no_match: NO_PATH,
        only: None,
    };

    fn of(kind: Kind, mismatch: Reply<'static>) -> Query {
        Query {
            no_key: [NO_KEY, Reply::Null],
            no_match: NO_PATH,
            only: Some((kind, mismatch)),
        }
    }

    pub(super) fn run(
        self,
        keyspace: &Keyspace,
        args: &[&[u8]],
        context: ReadContext,
        read: impl Fn(View<'_>, &mut Allowance) -> Outcome<'static>,
    ) -> Outcome<'static> {
        let (allowance, is_legacy) = (
            &mut Allowance::new(keyspace, context.meter),
            Path::is_legacy(path_of(args)),
        );
        let Some(root) = allowance.open(keyspace, context.db, args[1], context.now)? else {
            return Ok(self.no_key[usize::from(is_legacy)].clone());
        };
        let path = match is_legacy && self.no_match == Reply::Null {
            true => allowance.valid_path(path_of(args))?,
            false => Some(allowance.path(path_of(args))?),
        };
        let matches = path.map_or(Ok(Vec::new()), |it| allowance.select(root, &it))?;
        let mut replies = matches.into_iter().map(|view| {
            allowance.take(ELEMENT_BYTES)?;
            allowance.spend(view.scan_steps())?;
            match self.only.as_ref().filter(|(kind, _)| *kind != view.kind()) {
                Some((_, mismatch)) if is_legacy => Err(mismatch.clone()),
                Some(_) => Ok(Reply::Null),
                None => read(view, allowance),
            }
        });
        match is_legacy {
            true => replies.next().unwrap_or(Ok(self.no_match)),
            false => replies.collect::<Result<_, _>>().map(Reply::Array),
        }
    }
}

pub(super) fn type_of(
    keyspace: &Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'static> {
    let query = Query {
        no_match: Reply::Null,
        ..Query::ANY
    };
    let reply = query.run(keyspace, args, context, |view, _| {
        Ok(Reply::bulk(match view.kind() {
            Kind::Null => b"null",
            Kind::Boolean => b"boolean",
            Kind::Number if matches!(view.number(), Some(Number::Float(_))) => b"number",
            Kind::Number => b"integer",
            Kind::String => b"string",
            Kind::Array => b"array",
            Kind::Object => b"object",
        }))
    })?;
    Ok(by_protocol(reply.clone(), Reply::Array(vec![reply])))
}

pub(super) fn string_length(
    keyspace: &Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'static> {
    let query = Query::of(Kind::String, NOT_A_STRING);
    query.run(keyspace, args, context, |view, _| {
        Ok(view.string_len().unwrap_or_default().into())
    })
}

pub(super) fn array_length(
    keyspace: &Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'static> {
    Query::of(Kind::Array, NO_ARRAY).run(keyspace, args, context, |view, _| Ok(view.len().into()))
}

pub(super) fn object_length(
    keyspace: &Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'static> {
    let mismatch = Reply::refusal("WRONGTYPE wrong type of path value - expected object");
    let query = Query {
        no_key: [NO_OBJECT, Reply::Null],
        no_match: Reply::Null,
        only: Some((Kind::Object, mismatch)),
    };
    query.run(keyspace, args, context, |view, _| Ok(view.len().into()))
}

pub(super) fn object_names(
    keyspace: &Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'static> {
    let query = Query {
        no_match: Reply::Null,
        ..Query::of(Kind::Object, NO_OBJECT)
    };
    query.run(keyspace, args, context, |view, allowance| {
        let names = view
            .children()
            .map(|it| allowance.element(owned(it.name().as_bytes())));
        names.collect::<Result<_, _>>().map(Reply::Array)
    })
}

pub(super) fn index_of(
    keyspace: &Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'static> {
    let bound = |at: usize| args.get(at).map_or(Ok(0), |it| integer(it));
    let (start, stop) = (bound(4)?, bound(5)?);
    if args.len() > 6 {
        return Err(wrong_arity("json.arrindex"));
    }
    let sought = Allowance::new(keyspace, context.meter).operand(args[3])?;

    let mismatch = Reply::refusal("WRONGTYPE wrong type of path value - expected array");
    let query = Query {
        no_key: [NO_PATH, NO_PATH],
        ..Query::of(Kind::Array, mismatch)
    };
    query.run(keyspace, args, context, |array, allowance| {
        let len = array.len();
        let (start, end) = (
            clamp(start, len),
            match stop {
                ..0 => clamp(stop, len),
                0 => len,
                1.. => stop as usize,
            },
        );
        let found = array.position(start..end, sought.view(), &mut allowance.work);
        Ok(found
            .map_err(refusal)?
            .map_or(Reply::Integer(-1), Reply::from))
    })
}

/// JSON.DEBUG. `MEMORY` reports the logical size that counts toward memory limits, not the allocated size, so it is the same on all
/// replicas.
pub(super) fn debug(keyspace: &Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'static> {
    static HELP: LazyLock<Pages> = LazyLock::new(|| Pages::new(&[super::COMMANDS]));
    if !is(args[1], "memory") || args.len() < 3 {
        return Ok(HELP.reply(args[0]));
    }
    let query = Query {
        no_key: [Reply::Array(Vec::new()), Reply::ZERO],
        ..Query::ANY
    };
    query.run(keyspace, &args[1..], context, |view, _| {
        Ok(view.size().data_bytes.into())
    })
}
