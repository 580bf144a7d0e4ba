//! The registers of a HyperLogLog at one byte each, on which unions and counts run with vector instructions.

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, u8x16, u8x32, u8x64, u16x16, u32x8};

/// How many registers there are; 14 bits of a hash choose one.
pub(super) const REGISTERS: usize = 1 << 14;

/// The registers of one vector, and their size at six bits each.
const GROUP: usize = 32;
const GROUP_BYTES: usize = 24;

/// Moves each three packed bytes to a 32-bit lane. The second half of the vector is loaded four bytes early, to end with the group.
const SPREAD: [u8; GROUP] = [
    0, 1, 2, 0, 3, 4, 5, 0, 6, 7, 8, 0, 9, 10, 11, 0, 4, 5, 6, 0, 7, 8, 9, 0, 10, 11, 12, 0, 13,
    14, 15, 0,
];
/// Like [`SPREAD`], but repeats the second of the three bytes, so that each 16-bit lane has two whole registers.
const SPREAD_PAIRS: [u8; GROUP] = [
    0, 1, 1, 2, 3, 4, 4, 5, 6, 7, 7, 8, 9, 10, 10, 11, 4, 5, 5, 6, 7, 8, 8, 9, 10, 11, 11, 12, 13,
    14, 14, 15,
];
/// Moves the first three bytes of each lane to the start of its half of the vector.
const COMPACT: [u8; GROUP] = [
    0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, 0, 0, 0, 0, 0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, 0,
    0, 0, 0,
];

/// All registers, each below 64.
#[repr(align(64))]
pub(super) struct Unpacked(pub(super) [u8; REGISTERS]);

impl Unpacked {
    pub(super) const ZEROS: Unpacked = Unpacked([0; REGISTERS]);

    /// Raises each register to at least its value in `dense`, which has six bits for each.
    pub(super) fn merge_dense(&mut self, dense: &[u8]) {
        dispatch!(Level::new(), simd => merge_dense(simd, &mut self.0, dense));
    }

    /// Writes all registers to `dense`, at six bits each.
    pub(super) fn pack(&self, dense: &mut [u8]) {
        dispatch!(Level::new(), simd => pack(simd, &self.0, dense));
    }

    /// The indexes and values of the registers that are not zero, in ascending order.
    pub(super) fn raised(&self) -> impl Iterator<Item = (usize, u8)> {
        const RUN: usize = 16;
        let runs = self.0.as_chunks::<RUN>().0.iter().enumerate();
        runs.filter(|(_, run)| **run != [0; RUN])
            .flat_map(|(at, run)| (at * RUN..).zip(*run))
            .filter(|(_, value)| *value > 0)
    }

    /// How many registers have each value.
    pub(super) fn histogram(&self) -> [u32; 64] {
        dispatch!(Level::new(), simd => histogram(simd, &self.0))
    }
}

/// Raises each register of `dense` to at least its value in `other`. Both have six bits for each.
pub(super) fn merge_packed(dense: &mut [u8], other: &[u8]) {
    dispatch!(Level::new(), simd => raise_packed(simd, dense, other));
}

// The following functions must be inlined into `dispatch!`, which enables the instructions that they use.

#[inline(always)]
fn merge_dense<S: Simd>(simd: S, registers: &mut [u8; REGISTERS], dense: &[u8]) {
    let spread = u8x32::from_slice(simd, &SPREAD);
    let groups = registers.as_chunks_mut::<GROUP>().0.iter_mut();
    for (group, packed) in groups.zip(dense.as_chunks::<GROUP_BYTES>().0) {
        let bits = load_group(simd, packed, spread);
        let values =
            bits & 0x3f | bits << 2 & 0x3f00 | bits << 4 & 0x3f_0000 | bits << 6 & 0x3f00_0000;
        u8x32::from_slice(simd, group)
            .max(values.to_bytes())
            .store_slice(group);
    }
}

#[inline(always)]
fn pack<S: Simd>(simd: S, registers: &[u8; REGISTERS], dense: &mut [u8]) {
    let compact = u8x32::from_slice(simd, &COMPACT);
    let groups = registers.as_chunks::<GROUP>().0.iter();
    for (group, packed) in groups.zip(dense.as_chunks_mut::<GROUP_BYTES>().0) {
        let values: u32x8<S> = u8x32::from_slice(simd, group).bitcast();
        let bits =
            values & 0x3f | values >> 2 & 0xfc0 | values >> 4 & 0x3_f000 | values >> 6 & 0xfc_0000;
        store_group(bits, compact, packed);
    }
}

/// A maximum does not depend on the position of the bits in a lane, so the registers are masked but not shifted.
#[inline(always)]
fn raise_packed<S: Simd>(simd: S, dense: &mut [u8], other: &[u8]) {
    let spread = u8x32::from_slice(simd, &SPREAD_PAIRS);
    let compact = u8x32::from_slice(simd, &COMPACT);
    let groups = dense.as_chunks_mut::<GROUP_BYTES>().0.iter_mut();
    for (packed, other) in groups.zip(other.as_chunks::<GROUP_BYTES>().0) {
        let (one, other) = (
            load_group(simd, packed, spread),
            load_group(simd, other, spread),
        );
        let pairs = masked_max(one, other, 0x03f0_003f) | masked_max(one, other, 0xfc00_0fc0);
        store_group(pairs & 0xffff | pairs >> 8 & 0xff_ff00, compact, packed);
    }
}

#[inline(always)]
fn masked_max<S: Simd>(one: u32x8<S>, other: u32x8<S>, mask: u32) -> u32x8<S> {
    let (one, other): (u16x16<S>, u16x16<S>) = ((one & mask).bitcast(), (other & mask).bitcast());
    one.max(other).bitcast()
}

#[inline(always)]
fn load_group<S: Simd>(simd: S, packed: &[u8; GROUP_BYTES], spread: u8x32<S>) -> u32x8<S> {
    let bytes =
        u8x16::from_slice(simd, &packed[..16]).combine(u8x16::from_slice(simd, &packed[8..]));
    bytes.swizzle_dyn_within_blocks(spread).bitcast()
}

#[inline(always)]
fn store_group<S: Simd>(bits: u32x8<S>, compact: u8x32<S>, packed: &mut [u8; GROUP_BYTES]) {
    let (low, high) = bits.to_bytes().swizzle_dyn_within_blocks(compact).split();
    low.store_slice(&mut packed[..16]);
    packed[12..].copy_from_slice(&high.as_slice()[..12]);
}

/// Makes one pass for each value from the least to the greatest. The registers span about 16 values, whatever the cardinality, so that is
/// several times quicker than incrementing a counter for each register.
#[inline(always)]
fn histogram<S: Simd>(simd: S, registers: &[u8; REGISTERS]) -> [u32; 64] {
    let mut histogram = [0; 64];
    // A half has 128 vectors, so that the count of a lane fits in a byte.
    for half in registers.as_chunks::<64>().0.as_chunks::<128>().0 {
        let mut least = u8x64::splat(simd, u8::MAX);
        for vector in half {
            least = least.min(u8x64::from_slice(simd, vector));
        }
        let (mut value, mut left) = (least.reduce_min(), REGISTERS as u32 / 2);
        while left > 0 {
            let mut counts = u8x64::splat(simd, 0);
            for vector in half {
                // A lane that is equal has all bits set, which is -1.
                counts -= u8x64::from_slice(simd, vector)
                    .simd_eq(value)
                    .to_vector()
                    .to_bytes();
            }
            let count = u32::from(counts.pairwise_widening_add().reduce_sum());
            histogram[usize::from(value)] += count;
            (value, left) = (value + 1, left - count);
        }
    }
    histogram
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_level_of_instructions_equals_the_loops_over_single_registers() {
        let mut rng = base::Rng::new(1);
        for (least, span) in [(0, 1), (63, 1), (0, 64), (7, 16)] {
            let [one, other] = [(); 2].map(|()| {
                std::array::from_fn::<_, REGISTERS, _>(|_| (least + rng.index(span)) as u8)
            });
            let (mut dense, mut counts) = (vec![0; REGISTERS * 6 / 8], [0; 64]);
            for (index, value) in one.iter().enumerate() {
                counts[usize::from(*value)] += 1;
                for bit in 0..6 {
                    dense[(index * 6 + bit) / 8] |= (value >> bit & 1) << ((index * 6 + bit) % 8);
                }
            }
            for level in [Level::baseline(), Level::new()] {
                let (mut packed, mut merged) = (vec![0xff; dense.len()], other);
                dispatch!(level, simd => pack(simd, &one, &mut packed));
                assert!(packed == dense);
                dispatch!(level, simd => merge_dense(simd, &mut merged, &dense));
                assert!((0..REGISTERS).all(|at| merged[at] == one[at].max(other[at])));
                let mut expected = packed.clone();
                dispatch!(level, simd => pack(simd, &merged, &mut expected));
                dispatch!(level, simd => pack(simd, &other, &mut packed));
                dispatch!(level, simd => raise_packed(simd, &mut packed, &dense));
                assert!(packed == expected);
                assert_eq!(dispatch!(level, simd => histogram(simd, &one)), counts);
            }
        }
    }
}
