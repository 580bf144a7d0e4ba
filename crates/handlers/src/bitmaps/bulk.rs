//! The loops over whole bitmaps. `dispatch!` compiles a loop for each level of vector instructions, and selects one at run time.

use std::cmp::Reverse;

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, u8x32, u64x4};

/// `BITOP ONE` combines this many bytes of all sources at a time, so that its intermediate results stay in the first-level cache.
const BLOCK_BYTES: usize = 8 << 10;

/// The number of bits that are set.
pub(super) fn count_ones(bytes: &[u8]) -> usize {
    let (blocks, rest) = bytes.as_chunks::<512>();
    let (words, rest) = rest.as_chunks::<8>();
    dispatch!(Level::new(), simd => {
        let mut count: usize = rest.iter().map(|byte| byte.count_ones() as usize).sum();
        for word in words {
            count += u64::from_ne_bytes(*word).count_ones() as usize;
        }
        if !blocks.is_empty() {
            count += count_in_blocks(simd, blocks);
        }
        count
    })
}

// The following functions must be inlined into `dispatch!`, which enables the instructions that they use.

/// Adds vectors with a tree of carry-save adders, so that only one in 16 needs a population count. Source: Muła, Kurz and Lemire, "Faster
/// Population Counts Using AVX2 Instructions", 2018.
#[inline(always)]
fn count_in_blocks<S: Simd>(simd: S, blocks: &[[u8; 512]]) -> usize {
    // Bit `b` of `digits[d]` is the binary digit `d` of the number of vectors that had bit `b` set.
    let (mut digits, mut count) = ([u64x4::splat(simd, 0); 4], u64x4::splat(simd, 0));
    for block in blocks {
        let [ones, twos, fours, eights] = &mut digits;
        let first = add_four(simd, ones, twos, &block[..128]);
        let second = add_four(simd, ones, twos, &block[128..256]);
        let low = add_two(fours, first, second);
        let first = add_four(simd, ones, twos, &block[256..384]);
        let second = add_four(simd, ones, twos, &block[384..]);
        let high = add_two(fours, first, second);
        count += add_two(eights, low, high).count_ones();
    }
    for digit in digits.into_iter().rev() {
        count = count + count + digit.count_ones();
    }
    count.reduce_sum() as usize
}

/// Adds two vectors to a digit, and returns the carry.
#[inline(always)]
fn add_two<S: Simd>(digit: &mut u64x4<S>, one: u64x4<S>, other: u64x4<S>) -> u64x4<S> {
    let odd = one ^ other;
    let carry = one & other | *digit & odd;
    *digit ^= odd;
    carry
}

/// Adds the four vectors of `bytes` to the lowest two digits, and returns the carry.
#[inline(always)]
fn add_four<S: Simd>(simd: S, ones: &mut u64x4<S>, twos: &mut u64x4<S>, bytes: &[u8]) -> u64x4<S> {
    let low = add_two(ones, load(simd, &bytes[..32]), load(simd, &bytes[32..64]));
    let high = add_two(ones, load(simd, &bytes[64..96]), load(simd, &bytes[96..]));
    add_two(twos, low, high)
}

#[inline(always)]
fn load<S: Simd>(simd: S, bytes: &[u8]) -> u64x4<S> {
    u8x32::from_slice(simd, bytes).bitcast()
}

/// A number of leading bytes that equal `byte`. Fewer than 8 more follow.
pub(super) fn skip(bytes: &[u8], byte: u8) -> usize {
    const STRIDE: usize = 256;
    let strided = dispatch!(Level::new(), _ => {
        let mut skipped = 0;
        for stride in bytes.as_chunks::<STRIDE>().0 {
            if stride.iter().fold(0, |differing, it| differing | it ^ byte) != 0 {
                break;
            }
            skipped += STRIDE;
        }
        skipped
    });
    let (words, _) = bytes[strided..].as_chunks::<8>();
    strided + 8 * words.iter().take_while(|word| **word == [byte; 8]).count()
}

/// Combines each of `bytes` with the same byte of `other`, which is not longer and is padded with zeros.
fn combine_into(bytes: &mut [u8], other: &[u8], with: impl Fn(u8, u8) -> u8) {
    let (both, rest) = bytes.split_at_mut(other.len());
    dispatch!(Level::new(), _ => {
        for (byte, other) in both.iter_mut().zip(other) {
            *byte = with(*byte, *other);
        }
        for byte in rest {
            *byte = with(*byte, 0);
        }
    });
}

pub(super) fn union(strings: &[&[u8]]) -> Vec<u8> {
    fold(strings, |one, other| one | other)
}

/// Combines two strings byte by byte, padding the shorter one with zeros.
pub(super) fn padded(first: &[u8], mut second: Vec<u8>, with: impl Fn(u8, u8) -> u8) -> Vec<u8> {
    second.resize(second.len().max(first.len()), 0);
    combine_into(&mut second, first, |second, first| with(first, second));
    second
}

/// The bits that are set in exactly one of the strings.
pub(super) fn in_exactly_one(strings: &[&[u8]]) -> Vec<u8> {
    let strings = longest_first(strings);
    let mut result = Vec::with_capacity(strings[0].len());
    let mut again = vec![0; BLOCK_BYTES.min(strings[0].len())];
    for block in strings[0].chunks(BLOCK_BYTES) {
        let start = result.len();
        result.extend_from_slice(block);
        again.fill(0);
        for string in strings[1..]
            .iter()
            .take_while(|string| string.len() > start)
        {
            note_bits(&mut result[start..], &mut again, &string[start..]);
        }
    }
    result
}

/// Adds a string to the bits that were seen exactly `once`, and to those that were seen `again`.
fn note_bits(once: &mut [u8], again: &mut [u8], string: &[u8]) {
    dispatch!(Level::new(), _ => {
        for ((once, again), byte) in once.iter_mut().zip(again).zip(string) {
            *again |= *once & byte;
            *once = (*once | byte) & !*again;
        }
    });
}

/// Combines all strings byte by byte, padding the shorter ones with zeros.
pub(super) fn fold(strings: &[&[u8]], with: impl Fn(u8, u8) -> u8 + Copy) -> Vec<u8> {
    let strings = longest_first(strings);
    let [longest, second, ..] = strings[..] else {
        return strings[0].to_vec();
    };
    let mut result = Vec::with_capacity(longest.len());
    result.extend(
        longest
            .iter()
            .zip(second)
            .map(|(one, other)| with(*one, *other)),
    );
    result.extend(longest[second.len()..].iter().map(|byte| with(*byte, 0)));
    for pair in strings[1..].windows(2) {
        // The bytes of `result` beyond the end of `pair[0]` were already combined with its zero padding, and combining them with zeros
        // again would change nothing.
        combine_into(&mut result[..pair[0].len()], pair[1], with);
    }
    result
}

fn longest_first<'s>(strings: &[&'s [u8]]) -> Vec<&'s [u8]> {
    let mut strings = strings.to_vec();
    strings.sort_unstable_by_key(|string| Reverse(string.len()));
    strings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loops_equal_those_over_single_bytes() {
        let mut rng = base::Rng::new(1);
        for _ in 0..20 {
            let strings = [(); 4].map(|()| {
                let len = [rng.index(300), rng.index(3 * BLOCK_BYTES), BLOCK_BYTES][rng.index(3)];
                let zeros = rng.index(len + 1);
                Vec::from_iter((0..len).map(|at| if at < zeros { 0 } else { rng.draw() as u8 }))
            });
            let all = strings.each_ref().map(Vec::as_slice);
            let [first, others @ ..] = all;
            assert_eq!(
                count_ones(first),
                first
                    .iter()
                    .map(|it| it.count_ones() as usize)
                    .sum::<usize>()
            );
            let zeros = first.iter().take_while(|byte| **byte == 0).count();
            assert_eq!(skip(first, 0), zeros - zeros % 8);

            let check = |found: Vec<u8>, expected: fn([u8; 4]) -> u8| {
                let len = strings.iter().map(Vec::len).max().unwrap();
                let bytes = |at: usize| {
                    strings
                        .each_ref()
                        .map(|it| it.get(at).copied().unwrap_or(0))
                };
                assert!(found.into_iter().eq((0..len).map(bytes).map(expected)));
            };
            check(fold(&all, |one, other| one & other), |[a, b, c, d]| {
                a & b & c & d
            });
            check(
                padded(first, union(&others), |first, any| first & !any),
                |[a, b, c, d]| a & !(b | c | d),
            );
            check(in_exactly_one(&all), |[a, b, c, d]| {
                (a ^ b) & !(c | d) | (c ^ d) & !(a | b)
            });
        }
    }
}
