//! Asks the target which of many keys it has.

use anyhow::Result;
use resp::Value;
use resp::client::request;

use crate::link::Link;

/// The limits of one `EXISTS`.
const GROUP_KEYS: usize = 500;
const GROUP_BYTES: usize = 64 << 10;

/// The reply to `EXISTS` for each key.
///
/// Nearly always, the target has all of them or none. So it first counts them in groups, and is asked for each key only if that does
/// not settle it.
pub(super) fn exist(link: &mut Link<'_>, db: u64, keys: &[&[u8]]) -> Result<Vec<Value>> {
    let longest = keys.iter().map(|key| key.len()).max().unwrap_or(0);
    let group_len = (GROUP_BYTES / longest.max(1)).clamp(1, GROUP_KEYS);
    if group_len > 1 && keys.len() > 1 {
        let counts = count(link, db, keys, group_len)?;
        for each in [0, 1] {
            let expected = keys.chunks(group_len).map(|it| each * it.len() as i64);
            if expected
                .zip(&counts)
                .all(|(it, count)| *count == Value::Integer(it))
            {
                return Ok(keys.iter().map(|_| Value::Integer(each)).collect());
            }
        }
    }
    count(link, db, keys, 1)
}

fn count(link: &mut Link<'_>, db: u64, keys: &[&[u8]], group_len: usize) -> Result<Vec<Value>> {
    let (mut bytes, mut args) = (Vec::new(), vec![&b"EXISTS"[..]]);
    for group in keys.chunks(group_len) {
        args.truncate(1);
        args.extend_from_slice(group);
        request(&mut bytes, &args);
    }
    Ok(link
        .ask(db, &bytes, keys.len().div_ceil(group_len))?
        .replies)
}
