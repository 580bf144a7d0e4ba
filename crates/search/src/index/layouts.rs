//! The bytes of the results that nodes send to each other.

use base::field::{Fields, put_list};
use base::layout::{Appended, Decoded, Layout, List, Optional, Plain, Record};
use base::{converted, layout};

use super::{Counts, Cutoff, Frequencies, Hit, Statistics};
use crate::value::{NamedValues, OwnedBytes};

/// The bits of a float.
struct Bits;

converted!(Bits: f64 as u64, f64::to_bits, |bits| Some(f64::from_bits(bits)));

/// The bits of the nearest `f32`.
struct Rounded;

converted!(Rounded: f64 as u32, |it| (it as f32).to_bits(), |bits| Some(f32::from_bits(bits).into()));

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

/// The fields of a hit that format 4 has.
struct Format4;

layout!(Hit as Format4 {
    key: OwnedBytes,
    score: Bits,
    distances: List<Optional<Rounded>>,
    sort_key,
    fields: NamedValues,
    payload: OwnedBytes;
    terms = Vec::new(),
    sort_error = 0
});

/// Those, and then the terms, the distances in 64 bits and the error of the sort key, unless they add nothing.
impl Layout<'_, Hit> for Plain {
    fn put(hit: &Hit, out: &mut Vec<u8>) {
        Format4::put(hit, out);
        let is_rounded = |it: &f64| f64::from(*it as f32) != *it;
        if !hit.terms.is_empty()
            || hit.sort_error != 0
            || hit.distances.iter().flatten().any(is_rounded)
        {
            List::<OwnedBytes>::put(&hit.terms, out);
            List::<Optional<Bits>>::put(&hit.distances, out);
            Plain::put(&hit.sort_error.cast_unsigned(), out);
        }
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<Hit> {
        let hit = Format4::read(fields, name)?;
        let terms = Appended::<List<OwnedBytes>>::read(fields, "terms")?;
        let exact = Optional::<List<Optional<Bits>>>::read(fields, "distances")?;
        let sort_error: u32 = Appended::<Plain>::read(fields, "sort_error")?;
        let distances = exact.unwrap_or(hit.distances);
        Ok(Hit {
            distances,
            terms,
            sort_error: sort_error.cast_signed(),
            ..hit
        })
    }
}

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
