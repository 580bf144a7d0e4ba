//! JSON.SET, JSON.MERGE and JSON.MSET, which can create members and documents.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use command_spec::argument::{Outcome, SYNTAX, is, wrong_arity};
use command_spec::reply::LEAST_BYTES;
use command_spec::{ReadContext, Reply, WriteContext};
use json::codec::{Parsed, bson, text};
use json::{Kind, Location, Name, Node, Path, Precision, Step, View};
use keyspace::indexes::{Touched, admission};
use keyspace::{Class, Keyspace};

use super::access::{Allowance, Checked, document, refusal, utf8};
use super::change::{Change, Plan, check_depth, revise};
use crate::indexed::check_document;

const NOT_AT_ROOT: Reply<'static> = Reply::refusal("ERR new objects must be created at the root");

#[derive(Default)]
struct Options {
    /// Whether the path must already exist (`XX`) or must not (`NX`); `None` without either option.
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
        let (json, numbers) = (utf8(arg)?, allowance.work.numbers);
        allowance.decode(arg, |limit| {
            text::read_with(numbers, json, self.precision, limit)
        })
    }
}

/// The values that a write applies to. If `new_member` is `None`, `found` holds the values to replace, the most deeply nested first.
/// Otherwise the path does not exist yet, and `found` holds its parent, to which a member with that name is added.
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

/// Records the parts that a merge patch changes in the value `old` at a location.
fn touch_merged(
    location: &mut Location,
    old: Option<View<'_>>,
    patch: View<'_>,
    touched: &mut Touched,
) {
    let Some(old) = old.filter(|it| it.kind() == Kind::Object && patch.kind() == Kind::Object)
    else {
        return touched.add_value(location, None);
    };
    for member in patch.children() {
        if touched.is_whole() {
            return;
        }
        let step = [Step::Member((*member.name()).into())];
        let inner = old.at(&step);
        location.extend(step);
        touch_merged(location, inner, member.value, touched);
        location.pop();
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
            let mut touched = None;
            if let ([(location, old)], None) = (&targets.found[..], &targets.new_member)
                && merges
                && admission::is_covered(keyspace, context.db, key)
            {
                let (patch, touched) = (value.node.view(), touched.insert(Touched::default()));
                touch_merged(&mut location.clone(), Some(*old), patch, touched);
            }
            let mut plan =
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
                )?;
            if let Some(plan) = plan.as_mut().filter(|_| touched.is_some()) {
                plan.touched = touched;
            }
            plan
        }
        _ if options.must_exist == Some(root.is_none()) => None,
        _ if Path::is_root(path) => Some(Plan::of_root(value.node, None)),
        _ => return Err(NOT_AT_ROOT),
    };
    let Some(plan) = plan else {
        return Ok(Reply::Null);
    };
    plan.admit(keyspace, args[1], context)?;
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
    /// Each with the parts in which it differs from the stored one.
    roots: BTreeMap<&'a [u8], (Node, Touched)>,
    /// The key of each `key path json` triple that has changed a document, in order.
    changed: Vec<&'a [u8]>,
}

impl<'a> Drafts<'a> {
    /// Builds the new documents. An error comes with the index of the triple that caused it.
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
        for (key, (new, touched)) in &drafts.roots {
            if admission::needs_check(keyspace, context.db, key, || new.size().text_bytes) {
                let old = document(keyspace, context.db, key, context.now);
                let number = || triples.iter().position(|it| it[0] == *key).unwrap_or(0);
                old.and_then(|old| {
                    check_document(keyspace, key, touched, (old, || new), context.meter)
                })
                .map_err(|error| (number(), error))?;
            }
        }
        Ok(drafts)
    }

    /// Applies one triple to the new document of its key. As in Redis, the path is evaluated on `root`, the document as it was before the
    /// command. A match is skipped if earlier triples have removed it. A new member is also skipped if they have already added it, or have
    /// replaced its parent by something other than an object.
    fn add(
        &mut self,
        root: Option<&Node>,
        [key, path, json]: [&'a [u8]; 3],
        allowance: &mut Allowance,
    ) -> Checked<()> {
        if Path::is_root(path) {
            let new = allowance.value(json)?.node;
            self.roots.insert(key, (new, Touched::whole()));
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
        let unchanged = || (root.clone(), Touched::default());
        let (draft, touched) = self.roots.entry(key).or_insert_with(unchanged);
        let mut has_changed = false;
        for (location, _) in &targets.found {
            if draft.view().at(location).is_some_and(is_valid) {
                revise(draft, location, &change, allowance)?;
                change.touch(location, touched);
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
        if let Some((root, touched)) = drafts.roots.remove(key) {
            Plan::of_root(root, Some(touched)).store(keyspace, key, context);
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
    // Check with the memory that the real JSON.MSET is guaranteed however full the shard is by then, so that it cannot fail for lack of
    // memory after this check has passed.
    allowance.left_bytes = LEAST_BYTES;
    Ok(match Drafts::new(keyspace, args, context, &mut allowance) {
        Ok(_) => Reply::Ok,
        Err((number, error)) => Reply::Array(vec![number.into(), error]),
    })
}
