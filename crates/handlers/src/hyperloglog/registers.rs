//! The layout of a HyperLogLog's registers in its string. It matches Redis byte for byte, so such strings can be copied between the two.

use super::unpacked::{REGISTERS, Unpacked, merge_packed};

/// The bits per register in the dense form.
const BITS: usize = 6;
const MASK: u16 = (1 << BITS) - 1;
const HEAD_BYTES: usize = 16;
const DENSE_BYTES: usize = HEAD_BYTES + REGISTERS * BITS / 8;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;

/// The string's content does not match its header.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Corrupt;

/// A string with a HyperLogLog header:
///
/// | bytes | what |
/// | --- | --- |
/// | 4 | `HYLL` |
/// | 1 | the form: 0 dense, 1 sparse |
/// | 3 | zeros |
/// | 8 | the cached count, little-endian; the highest bit marks it as stale |
/// | | the registers |
///
/// In the dense form, each register has six bits, starting at the lowest bit of the first byte. The sparse form has runs of equal
/// registers:
///
/// | bits | what |
/// | --- | --- |
/// | `00llllll` | l + 1 zeros |
/// | `01llllll llllllll` | l + 1 zeros |
/// | `1vvvvvll` | l + 1 times v + 1 |
#[derive(Clone, Copy)]
pub(super) struct Sketch<'a> {
    bytes: &'a [u8],
    pub(super) is_sparse: bool,
}

impl<'a> Sketch<'a> {
    /// `None` if the header is invalid, or the length does not match the form.
    pub(super) fn of(bytes: &'a [u8]) -> Option<Sketch<'a>> {
        let is_sparse = match *bytes.get(4)? {
            DENSE if bytes.len() == DENSE_BYTES => false,
            SPARSE if bytes.len() >= HEAD_BYTES => true,
            _ => return None,
        };
        bytes
            .starts_with(b"HYLL")
            .then_some(Sketch { bytes, is_sparse })
    }

    pub(super) fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// The cached count, unless it is stale.
    pub(super) fn cached_count(self) -> Option<u64> {
        let count = self.bytes[8..HEAD_BYTES].try_into().expect("eight bytes");
        Some(u64::from_le_bytes(count)).filter(|count| count >> 63 == 0)
    }

    /// A register of the dense form.
    fn dense(self, index: usize) -> u8 {
        let (at, shift) = dense_position(index);
        let pair = [self.bytes[at], *self.bytes.get(at + 1).unwrap_or(&0)];
        (u16::from_le_bytes(pair) >> shift & MASK) as u8
    }

    /// The runs of the sparse form.
    pub(super) fn runs(self) -> impl Iterator<Item = Result<Run, Corrupt>> + 'a {
        let (mut at, mut registers) = (HEAD_BYTES, 0);
        std::iter::from_fn(move || {
            if at == self.bytes.len() {
                let is_whole = registers == REGISTERS;
                registers = REGISTERS;
                return (!is_whole).then_some(Err(Corrupt));
            }
            let run = Run::at(self.bytes, at).filter(|run| registers + run.len <= REGISTERS);
            (at, registers) = match run {
                Some(run) => (at + run.bytes, registers + run.len),
                // Jump to the end, so that the error is returned only once.
                None => (self.bytes.len(), REGISTERS),
            };
            Some(run.ok_or(Corrupt))
        })
    }

    /// Whether [`Sketch::runs`] yields no error. The loop has no branches, which would be unpredictable.
    fn has_valid_runs(self) -> bool {
        /// For each first byte of a run, the registers that it stands for. A second byte adds its value.
        const LENS: [u16; 256] = {
            let (mut lens, mut first) = ([0; 256], 0);
            while first < 256 {
                lens[first as usize] = 1 + match first >> 6 {
                    0 => first,
                    1 => (first & 0x3f) << 8,
                    _ => first & 3,
                };
                first += 1;
            }
            lens
        };
        let (mut registers, mut is_second) = (0_u64, false);
        for &byte in &self.bytes[HEAD_BYTES..] {
            let len =
                std::hint::select_unpredictable(is_second, byte.into(), LENS[usize::from(byte)]);
            registers += u64::from(len);
            is_second = !is_second & (byte >> 6 == 1);
        }
        registers == REGISTERS as u64 && !is_second
    }

    /// Visits the registers run by run, with each run's value and length.
    pub(super) fn for_each(self, visit: &mut impl FnMut(u8, usize)) -> Result<(), Corrupt> {
        if self.is_sparse {
            for run in self.runs() {
                let run = run?;
                visit(run.value, run.len);
            }
        } else {
            (0..REGISTERS).for_each(|index| visit(self.dense(index), 1));
        }
        Ok(())
    }

    /// How many registers have each value.
    pub(super) fn histogram(self) -> Result<[u32; 64], Corrupt> {
        if self.is_sparse {
            let mut histogram = [0; 64];
            self.for_each(&mut |value, len| histogram[usize::from(value)] += len as u32)?;
            return Ok(histogram);
        }
        let mut registers = Unpacked::ZEROS;
        self.merge_into(&mut registers)?;
        Ok(registers.histogram())
    }

    /// Raises each of `registers` to at least its value in this sketch.
    pub(super) fn merge_into(self, registers: &mut Unpacked) -> Result<(), Corrupt> {
        if !self.is_sparse {
            registers.merge_dense(&self.bytes[HEAD_BYTES..]);
            return Ok(());
        }
        let mut at = 0;
        self.for_each(&mut |value, len| {
            if value > 0 {
                for register in &mut registers.0[at..at + len] {
                    *register = value.max(*register);
                }
            }
            at += len;
        })
    }

    /// Whether an element would change a register of the dense form.
    pub(super) fn is_raised_by(self, (index, value): (usize, u8)) -> bool {
        self.dense(index) < value
    }
}

/// The byte index and the bit offset of a register in the dense form.
fn dense_position(index: usize) -> (usize, usize) {
    (HEAD_BYTES + index * BITS / 8, index * BITS % 8)
}

/// Raises a register of the dense form, and returns whether it changed.
pub(super) fn raise_dense(bytes: &mut [u8], index: usize, value: u8) -> bool {
    let (at, shift) = dense_position(index);
    let pair = [bytes[at], *bytes.get(at + 1).unwrap_or(&0)];
    let pair = u16::from_le_bytes(pair);
    if pair >> shift & MASK >= u16::from(value) {
        return false;
    }
    let [low, high] = (pair & !(MASK << shift) | u16::from(value) << shift).to_le_bytes();
    bytes[at] = low;
    if shift + BITS > 8 {
        bytes[at + 1] = high;
    }
    true
}

/// Marks the cached count in the header as stale.
pub(super) fn invalidate_count(bytes: &mut [u8]) {
    bytes[HEAD_BYTES - 1] |= 0x80;
}

/// A run of consecutive equal registers in the sparse form.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Run {
    pub(super) value: u8,
    /// The number of registers.
    pub(super) len: usize,
    /// The encoded size.
    pub(super) bytes: usize,
}

/// The largest value of the sparse form.
const SPARSE_VALUE_MAX: u8 = 32;
/// The longest run of a value.
const VALUES_MAX: usize = 4;
/// The most zeros that one byte stands for.
const ZEROS_MAX: usize = 64;

impl Run {
    #[inline]
    fn at(bytes: &[u8], at: usize) -> Option<Run> {
        let first = *bytes.get(at)?;
        let low = usize::from(first & 0x3f);
        Some(match first >> 6 {
            0 => Run {
                value: 0,
                len: low + 1,
                bytes: 1,
            },
            1 => Run {
                value: 0,
                len: (low << 8 | usize::from(*bytes.get(at + 1)?)) + 1,
                bytes: 2,
            },
            _ => Run {
                value: (first >> 2 & 0x1f) + 1,
                len: usize::from(first & 3) + 1,
                bytes: 1,
            },
        })
    }

    /// Appends a run of `len` registers; nothing if `len` is 0.
    fn put(out: &mut Vec<u8>, value: u8, len: usize) {
        match (value, len) {
            (_, 0) => {}
            (0, ..=ZEROS_MAX) => out.push((len - 1) as u8),
            (0, _) => out.extend([0x40 | ((len - 1) >> 8) as u8, (len - 1) as u8]),
            _ => out.push(0x80 | (value - 1) << 2 | (len - 1) as u8),
        }
    }
}

/// The string of a HyperLogLog that is being changed.
pub(super) struct SketchMut {
    bytes: Vec<u8>,
    is_sparse: bool,
    /// Where `raise_sparse` resumes its search when registers are raised in ascending order: the byte offset and the first register index
    /// of the run that precedes the last run it found.
    near: (usize, usize),
}

impl SketchMut {
    /// A sketch with all registers at zero.
    pub(super) fn empty() -> SketchMut {
        let mut bytes = b"HYLL\x01".to_vec();
        bytes.resize(HEAD_BYTES, 0);
        Run::put(&mut bytes, 0, REGISTERS);
        SketchMut {
            bytes,
            is_sparse: true,
            near: (HEAD_BYTES, 0),
        }
    }

    pub(super) fn of(sketch: Sketch<'_>) -> Result<SketchMut, Corrupt> {
        if sketch.is_sparse && !sketch.has_valid_runs() {
            return Err(Corrupt);
        }
        Ok(SketchMut {
            bytes: sketch.bytes.to_vec(),
            is_sparse: sketch.is_sparse,
            near: (HEAD_BYTES, 0),
        })
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    pub(super) fn view(&self) -> Sketch<'_> {
        Sketch {
            bytes: &self.bytes,
            is_sparse: self.is_sparse,
        }
    }

    /// Raises a register, and returns whether it changed. A sparse sketch becomes dense if it would exceed `sparse_bytes_max` or cannot
    /// hold the value.
    pub(super) fn raise(&mut self, index: usize, value: u8, sparse_bytes_max: usize) -> bool {
        if self.is_sparse {
            if value <= SPARSE_VALUE_MAX
                && let Some(raised) = self.raise_sparse(index, value, sparse_bytes_max)
            {
                return raised;
            }
            self.make_dense();
        }
        raise_dense(&mut self.bytes, index, value)
    }

    /// Raises a register in the sparse form; `None` if the string would exceed `bytes_max`.
    fn raise_sparse(&mut self, index: usize, value: u8, bytes_max: usize) -> Option<bool> {
        let (mut at, mut first) = self.near;
        let mut run = self.run(at);
        if index < first + run.len {
            (at, first) = (HEAD_BYTES, 0);
            self.near = (at, first);
            run = self.run(at);
        }
        let mut before = None;
        while first + run.len <= index {
            before = Some(at);
            self.near = (at, first);
            (at, first) = (at + run.bytes, first + run.len);
            run = self.run(at);
        }
        if run.value >= value {
            return Some(false);
        }
        let mut runs = Vec::with_capacity(5);
        Run::put(&mut runs, run.value, index - first);
        Run::put(&mut runs, value, 1);
        Run::put(&mut runs, run.value, first + run.len - 1 - index);
        if runs.len() > run.bytes && self.bytes.len() + runs.len() - run.bytes > bytes_max {
            return None;
        }
        self.bytes.splice(at..at + run.bytes, runs);
        self.join_runs(before.unwrap_or(HEAD_BYTES));
        Some(true)
    }

    #[inline]
    fn run(&self, at: usize) -> Run {
        Run::at(&self.bytes, at).expect("the runs were checked, and cover all registers")
    }

    /// Merges adjacent runs of equal values, starting at `at`. It examines five runs, as Redis does, so that the bytes are identical.
    fn join_runs(&mut self, mut at: usize) {
        for _ in 0..5 {
            let Some(run) = Run::at(&self.bytes, at) else {
                return;
            };
            let next = Run::at(&self.bytes, at + run.bytes);
            let joins = |next: &Run| {
                run.value > 0 && next.value == run.value && run.len + next.len <= VALUES_MAX
            };
            if let Some(next) = next.filter(joins) {
                let mut joined = Vec::with_capacity(1);
                Run::put(&mut joined, run.value, run.len + next.len);
                self.bytes.splice(at..at + 2, joined);
            } else {
                at += run.bytes;
            }
        }
    }

    /// Replaces all registers, and converts the sketch to the dense form.
    pub(super) fn set_dense(&mut self, registers: &Unpacked) {
        self.bytes.resize(DENSE_BYTES, 0);
        (self.bytes[4], self.is_sparse) = (DENSE, false);
        registers.pack(&mut self.bytes[HEAD_BYTES..]);
    }

    /// Converts the sketch to the dense form, and raises each register to at least its value in a dense one.
    pub(super) fn merge_dense(&mut self, other: Sketch<'_>) {
        self.make_dense();
        merge_packed(&mut self.bytes[HEAD_BYTES..], &other.bytes[HEAD_BYTES..]);
    }

    /// Converts the sketch to the dense form. Returns whether it was sparse.
    pub(super) fn make_dense(&mut self) -> bool {
        if !self.is_sparse {
            return false;
        }
        let mut dense = vec![0; DENSE_BYTES];
        dense[..HEAD_BYTES].copy_from_slice(&self.bytes[..HEAD_BYTES]);
        dense[4] = DENSE;
        let (mut at, mut first) = (HEAD_BYTES, 0);
        while at < self.bytes.len() {
            let run = self.run(at);
            if run.value > 0 {
                for index in first..first + run.len {
                    raise_dense(&mut dense, index, run.value);
                }
            }
            (at, first) = (at + run.bytes, first + run.len);
        }
        (self.bytes, self.is_sparse) = (dense, false);
        true
    }
}

#[cfg(test)]
mod tests {

    use proptest::prelude::*;

    use super::*;

    fn registers(sketch: Sketch<'_>) -> Vec<u8> {
        let mut registers = Vec::new();
        let visited = sketch.for_each(&mut |value, len| {
            registers.extend(std::iter::repeat_n(value, len));
        });
        assert_eq!(visited, Ok(()));
        registers
    }

    proptest! {
        #[test]
        fn both_forms_hold_the_same(
            raised in proptest::collection::vec((0..40_usize, 0..32_usize, 1..=33_u8), 1..200),
            bytes_max in 18..400_usize,
        ) {
            let mut expected = vec![0_u8; REGISTERS];
            let (mut sparse, mut dense) = (SketchMut::empty(), SketchMut::empty());
            dense.make_dense();
            for (block, within, value) in raised {
                // Cluster the indexes, so that runs merge, and cover both ends.
                let index = (block * 420 + within).min(REGISTERS - 1);
                let changes = expected[index] < value;
                expected[index] = expected[index].max(value);
                prop_assert_eq!(dense.view().is_raised_by((index, value)), changes);
                prop_assert_eq!(sparse.raise(index, value, bytes_max), changes);
                prop_assert_eq!(dense.raise(index, value, bytes_max), changes);
            }
            // Not `prop_assert_eq`, which would print thousands of registers.
            prop_assert!(registers(sparse.view()) == expected);
            prop_assert!(registers(dense.view()) == expected);
            prop_assert_eq!(sparse.view().histogram(), dense.view().histogram());
            let bytes = sparse.into_bytes();
            let fits = Sketch::of(&bytes)
                .is_some_and(|sketch| !sketch.is_sparse || bytes.len() <= bytes_max.max(18));
            prop_assert!(fits);
        }

        #[test]
        fn any_bytes_are_registers_or_refused(
            runs in proptest::collection::vec(any::<u8>(), 0..300),
            is_whole in any::<bool>(),
        ) {
            let mut bytes = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0".to_vec();
            bytes.extend(&runs);
            let before: usize = Sketch::of(&bytes).unwrap().runs().map_while(Result::ok).map(|run| run.len).sum();
            if is_whole {
                Run::put(&mut bytes, 0, REGISTERS.saturating_sub(before));
            }
            let sketch = Sketch::of(&bytes).unwrap();
            let mut all = Unpacked::ZEROS;
            let merged = sketch.merge_into(&mut all);
            prop_assert_eq!(merged, sketch.histogram().map(drop));
            match SketchMut::of(sketch) {
                Ok(mut sketch) => {
                    prop_assert_eq!(merged, Ok(()));
                    prop_assert!(registers(sketch.view()) == all.0);
                    sketch.raise(REGISTERS - 1, 33, 3000);
                }
                Err(corrupt) => prop_assert_eq!(merged, Err(corrupt)),
            }
        }
    }
}
