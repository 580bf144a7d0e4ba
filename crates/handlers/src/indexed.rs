//! Enforces the limit on the data that a search index extracts from one key.

use command_spec::{Meter, Reply, WriteContext};
use keyspace::Keyspace;
use keyspace::indexes::admission::{self, Admission};
use keyspace::indexes::{Source, Touched};

/// The number of [`Meter`] steps charged for each step that the check of this limit reports in `Admission::steps`.
const STEP_WEIGHT: u64 = 2;

fn outcome(admission: Admission, meter: &Meter) -> Result<(), Reply<'static>> {
    meter.settle(admission.steps * STEP_WEIGHT);
    admission.refusing.map_or(Ok(()), |name| {
        Err(Reply::error(format_args!(
            "ERR the fields that the index '{}' takes from this key would exceed 16 MiB; divide the document, or index less of it",
            name.escape_debug()
        )))
    })
}

/// Refuses to set these fields of a hash if the result would exceed the limit of an index.
#[inline]
pub(crate) fn check_fields(
    keyspace: &Keyspace,
    key: &[u8],
    pairs: &[[&[u8]; 2]],
    context: WriteContext,
) -> Result<(), Reply<'static>> {
    let added_bytes = || pairs.iter().map(|[_, value]| value.len()).sum();
    match admission::needs_check(keyspace, context.db, key, added_bytes) {
        true => outcome(admission::check_fields(keyspace, key, pairs), context.meter),
        false => Ok(()),
    }
}

/// Like [`check_fields`], for a JSON document that replaces `old`. Call it only if `admission::needs_check` is true: an index covers the
/// key, and the document may be large enough to exceed the limit.
pub(crate) fn check_document<'d>(
    keyspace: &Keyspace,
    key: &[u8],
    touched: &Touched,
    (old, new): (Option<&'d json::Node>, impl Fn() -> &'d json::Node),
    meter: &Meter,
) -> Result<(), Reply<'static>> {
    let old = old.map(|it| Source::Json(it.view()));
    outcome(
        admission::check(keyspace, key, touched, old, || Source::Json(new().view())),
        meter,
    )
}
