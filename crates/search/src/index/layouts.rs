//! The bytes of the results that nodes send to each other.

use base::field::{Fields, put_list};
use base::layout::{Decoded, Layout, List, Optional, Plain, Record};
use base::{converted, layout};

use super::{Counts, Cutoff, Found, Frequencies, Hit, Statistics};
use crate::value::{NamedValues, OwnedBytes};

/// The bits of a float.
struct Bits;

converted!(Bits: f64 as u64, f64::to_bits, |bits| Some(f64::from_bits(bits)));
converted!(Bits: f32 as u32, f32::to_bits, |bits| Some(f32::from_bits(bits)));

/// A [`List`] of terms, each with its count u64.
struct Counted;

impl Layout<'_, Frequencies> for Counted {
    fn put(frequencies: &Frequencies, out: &mut Vec<u8>) {
        put_list(out, frequencies.iter(), |out, (term, count)| {
            OwnedBytes::put(term, out);
            Plain::put(count, out);
        });
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<Frequencies> {
        let items: Vec<(Vec<u8>, u64)> = List::<(OwnedBytes, Plain)>::read(fields, name)?;
        Ok(items.into_iter().collect())
    }
}

layout!(Hit {
    key: OwnedBytes,
    score: Bits,
    distances: List<Optional<Bits>>,
    sort_key,
    fields: NamedValues,
    payload: OwnedBytes,
});
layout!(Found { total, hits: List });
layout!(Cutoff {
    last: Record<Optional>,
    farthest: Record<Optional>,
});
layout!(Statistics {
    documents,
    frequencies: Counted,
    tokens: List,
});
layout!(Counts {
    documents,
    terms,
    records,
    unlinked,
    vector_bytes,
    memory_bytes,
});
