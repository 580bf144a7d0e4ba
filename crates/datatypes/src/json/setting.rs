//! JSON.SET, JSON.MERGE and JSON.MSET, which can create members and documents.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use command::argument::{Outcome, SYNTAX, is, wrong_arity};
use command::reply::LEAST_BYTES;
use command::{ReadContext, Reply, WriteContext};
use json::codec::{Parsed, bson, text};
use json::{Kind, Location, Name, Node, Path, Precision, Step, View};
use keyspace::{Class, Keyspace};

use super::access::{Allowance, Checked, refusal, utf8};
use super::change::{Change, Plan, check_depth, revise};

const NOT_AT_ROOT: Reply<'static> = Reply::refusal("ERR new objects must be created at the root");

#[derive(Default)]
struct Options {
    /// `XX` or `NX`.
    must_exist: Option<bool>,
    precision: Option<Precision>,
    is_bson: bool,
}

impl Options {
    fn parse(mut args: &[&[u8]], merges: bool) -> Checked<Options> {
        let mut options = Options::default();
        while let Some(option) = args.split_off_first() {
            let mut value = || {
                args.split_off_first()
                    .ok_or_else(|| wrong_arity(if merges { "json.merge" } else { "json.set" }))
            };
            if is(option, "format") {
                options.is_bson = match *value()? {
                    b"BSON" => true,
                    b"JSON" | b"STRING" => false,
                    _ => return Err(Reply::refusal("ERR wrong format")),
                };
            } else if !merges && is(option, "fpha") {
                options.precision = Some(match value()? {
                    name if is(name, "fp16") => Precision::F16,
                    name if is(name, "bf16") => Precision::BF16,
                    name if is(name, "fp32") => Precision::F32,
                    name if is(name, "fp64") => Precision::F64,
                    _ => return Err(Reply::refusal("ERR invalid FPHA type")),
                });
            } else if !merges
                && options.must_exist.is_none()
                && (is(option, "nx") || is(option, "xx"))
            {
                options.must_exist = Some(is(option, "xx"));
            } else {
                return Err(SYNTAX);
            }
        }
        Ok(options)
    }

    fn decode(&self, arg: &[u8], allowance: &mut Allowance) -> Checked<Parsed> {
        if self.is_bson {
            return allowance.decode(arg, |limit| bson::read(arg, limit));
        }
        let json = utf8(arg)?;
        allowance.decode(arg, |limit| text::read(json, self.precision, limit))
    }
}

/// The values that a path replaces, inner ones first; or the object that gets a new member.
#[derive(Default)]
struct Targets<'k> {
    found: Vec<(Location, View<'k>)>,
    new_member: Option<Name>,
}

impl<'k> Targets<'k> {
    fn find(
        root: &'k Node,
        path: &[u8],
        must_exist: Option<bool>,
        allowance: &mut Allowance,
    ) -> Checked<Targets<'k>> {
        let path = allowance.path(path)?;
        let mut found = allowance.locate(root, &path)?;
        if must_exist.unwrap_or(!found.is_empty()) {
            found.sort_by_key(|(location, _)| Reverse(location.len()));
            return Ok(Targets {
                found,
                new_member: None,
            });
        }
        if !path.is_definite() {
            return Err(Reply::refusal("Err wrong static path"));
        }
        if !found.is_empty() {
            return Ok(Targets::default());
        }
        let (parent, name) = path
            .into_parent()
            .ok_or(Reply::refusal("ERR array index out of range"))?;
        Ok(Targets {
            found: allowance.locate(root, &parent)?,
            new_member: Some(name),
        })
    }

    fn check_depth(&self, value: &Parsed) -> Checked<()> {
        let depth = value.depth + usize::from(self.new_member.is_some());
        self.found
            .first()
            .map_or(Ok(()), |(location, _)| check_depth(location, depth))
    }
}

/// JSON.SET, or JSON.MERGE.
pub(super) fn set(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    merges: bool,
) -> Outcome<'static> {
    let (key, path, options) = (args[1], args[2], Options::parse(&args[4..], merges)?);
    let allowance = &mut Allowance::new(keyspace, context.meter);
    let root = allowance.open(keyspace, context.db, key, context.stamp)?;
    let value = options.decode(args[3], allowance)?;
    let plan = match root {
        Some(root) if merges || !Path::is_root(path) => {
            let mut targets = Targets::find(root, path, options.must_exist, allowance)?;
            targets
                .found
                .retain(|(_, it)| targets.new_member.is_none() || it.kind() == Kind::Object);
            targets.check_depth(&value)?;
            if merges {
                // As in Redis, an inner match is patched after the value that holds it.
                targets.found.reverse();
            }
            Plan::new(
                root,
                targets.found,
                allowance,
                |_, old, allowance| match &targets.new_member {
                    Some(name) => Ok(Change::Add(name.clone(), value.node.clone())),
                    None if merges => {
                        let mut merged = old.to_node();
                        merged
                            .merge(value.node.view(), &mut allowance.work)
                            .map_err(refusal)?;
                        Ok(Change::Replace(merged))
                    }
                    None => Ok(Change::Replace(value.node.clone())),
                },
            )?
        }
        _ if options.must_exist == Some(root.is_none()) => None,
        _ if Path::is_root(path) => Some(Plan(Vec::new(), Change::Replace(value.node))),
        _ => return Err(NOT_AT_ROOT),
    };
    let Some(plan) = plan else {
        return Ok(Reply::Null);
    };
    plan.commit(
        keyspace,
        key,
        context,
        if merges { "json.merge" } else { "json.set" },
    );
    Ok(Reply::Ok)
}

/// The new documents of a JSON.MSET.
#[derive(Default)]
struct Drafts<'a> {
    roots: BTreeMap<&'a [u8], Node>,
    /// The key of each triple that has had an effect.
    changed: Vec<&'a [u8]>,
}

impl<'a> Drafts<'a> {
    /// The error comes with the number of its triple.
    fn new(
        keyspace: &Keyspace,
        args: &[&'a [u8]],
        context: ReadContext,
        allowance: &mut Allowance,
    ) -> Result<Drafts<'a>, (usize, Reply<'static>)> {
        let (triples, []) = args[1..].as_chunks() else {
            return Err((0, wrong_arity("json.mset")));
        };
        let (mut drafts, mut seen) = (Drafts::default(), BTreeSet::new());
        for (number, triple) in triples.iter().enumerate() {
            let root = allowance.open_among(keyspace, triple[0], &mut seen, context);
            root.and_then(|root| drafts.add(root, *triple, allowance))
                .map_err(|error| (number, error))?;
        }
        Ok(drafts)
    }

    /// As in Redis, the path sees the document as it was before the command. A target that earlier triples have made invalid is skipped.
    fn add(
        &mut self,
        root: Option<&Node>,
        [key, path, json]: [&'a [u8]; 3],
        allowance: &mut Allowance,
    ) -> Checked<()> {
        if Path::is_root(path) {
            self.roots.insert(key, allowance.value(json)?.node);
            self.changed.push(key);
            return Ok(());
        }
        let root = root.ok_or(NOT_AT_ROOT)?;
        let targets = Targets::find(root, path, None, allowance)?;
        let value = allowance.value(json)?;
        targets.check_depth(&value)?;
        let change = match targets.new_member {
            Some(name) => Change::Add(name, value.node),
            None => Change::Replace(value.node),
        };
        let is_valid = |target: View<'_>| match &change {
            Change::Add(name, _) => {
                target.kind() == Kind::Object && target.at(&[Step::Member(name.clone())]).is_none()
            }
            _ => true,
        };
        let (draft, mut has_changed) =
            (self.roots.entry(key).or_insert_with(|| root.clone()), false);
        for (location, _) in &targets.found {
            if draft.view().at(location).is_some_and(is_valid) {
                revise(draft, location, &change, allowance)?;
                has_changed = true;
            }
        }
        self.changed.extend(has_changed.then_some(key));
        Ok(())
    }
}

pub(super) fn mset(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let drafts = Drafts::new(
        keyspace,
        args,
        context.for_read(),
        &mut Allowance::new(keyspace, context.meter),
    );
    let mut drafts = drafts.map_err(|(_, error)| error)?;
    for key in drafts.changed {
        if let Some(root) = drafts.roots.remove(key) {
            Plan(Vec::new(), Change::Replace(root)).store(keyspace, key, context);
        }
        keyspace.notify(Class::Module, "json.mset", context.db, key);
    }
    Ok(Reply::Ok)
}

pub(super) fn check_mset(
    keyspace: &Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'static> {
    let mut allowance = Allowance::new(keyspace, context.meter);
    // The write gets at least this much, however full the shard is by then.
    allowance.left_bytes = LEAST_BYTES;
    Ok(match Drafts::new(keyspace, args, context, &mut allowance) {
        Ok(_) => Reply::Ok,
        Err((number, error)) => Reply::Array(vec![number.into(), error]),
    })
}
