//! The registers of a HyperLogLog as they stand in its string, byte for byte as in Redis, so that such strings can be carried
//! from one to the other.

/// How many registers there are; 14 bits of a hash choose one.
pub(super) const REGISTERS: usize = 1 << 14;
/// The bits of each in the dense form.
const BITS: usize = 6;
const MASK: u16 = (1 << BITS) - 1;
const HEAD_BYTES: usize = 16;
const DENSE_BYTES: usize = HEAD_BYTES + REGISTERS * BITS / 8;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;

/// The string does not hold what its head promises.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Corrupt;

/// A string that begins like a HyperLogLog:
///
/// | bytes | what |
/// | --- | --- |
/// | 4 | `HYLL` |
/// | 1 | the form: 0 dense, 1 sparse |
/// | 3 | zeros |
/// | 8 | the count, little-endian, as it was last computed; the highest bit says that it no longer holds |
/// | | the registers |
///
/// In the dense form, each register has six bits, the first one the lowest of the first byte. The sparse form has runs of equal registers:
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
    /// None if the string does not begin like one, or has not the length of its form.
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

    pub(super) fn size_bytes(self) -> usize {
        self.bytes.len()
    }

    /// The count that stands in it, if it still holds.
    pub(super) fn noted_count(self) -> Option<u64> {
        let count = self.bytes[8..HEAD_BYTES].try_into().expect("eight bytes");
        Some(u64::from_le_bytes(count)).filter(|count| count >> 63 == 0)
    }

    /// A register of the dense form.
    fn dense(self, index: usize) -> u8 {
        let (at, shift) = place(index);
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
                // The end, and no second refusal.
                None => (self.bytes.len(), REGISTERS),
            };
            Some(run.ok_or(Corrupt))
        })
    }

    /// Visits the registers, run by run: their value and how many they are.
    pub(super) fn for_each(self, visit: &mut dyn FnMut(u8, usize)) -> Result<(), Corrupt> {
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
        // Three bytes are four registers. Each of the four counts for itself, or each addition would wait for the last one.
        let mut histograms = [[0_u32; 64]; 4];
        let (groups, _) = self.bytes[HEAD_BYTES..].as_chunks::<3>();
        for &[first, second, third] in groups {
            let group = u32::from_le_bytes([first, second, third, 0]);
            for (nth, histogram) in histograms.iter_mut().enumerate() {
                histogram[(group >> (BITS * nth) & u32::from(MASK)) as usize] += 1;
            }
        }
        Ok(std::array::from_fn(|value| {
            histograms.iter().map(|histogram| histogram[value]).sum()
        }))
    }

    /// Raises each of these registers to what it is here.
    pub(super) fn merge_into(self, registers: &mut [u8; REGISTERS]) -> Result<(), Corrupt> {
        let mut at = 0;
        self.for_each(&mut |value, len| {
            for register in &mut registers[at..at + len] {
                *register = value.max(*register);
            }
            at += len;
        })
    }

    /// Whether an element would change a register of the dense form.
    pub(super) fn is_raised_by(self, (index, value): (usize, u8)) -> bool {
        self.dense(index) < value
    }
}

/// Where a register of the dense form stands: the byte, and how many bits of it come before.
fn place(index: usize) -> (usize, usize) {
    (HEAD_BYTES + index * BITS / 8, index * BITS % 8)
}

/// Raises a register of the dense form; whether that changed it.
pub(super) fn raise_dense(bytes: &mut [u8], index: usize, value: u8) -> bool {
    let (at, shift) = place(index);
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

/// Notes that the count in the head no longer holds.
pub(super) fn forget_count(bytes: &mut [u8]) {
    bytes[HEAD_BYTES - 1] |= 0x80;
}

/// Equal registers that follow each other in the sparse form.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Run {
    pub(super) value: u8,
    /// How many registers.
    pub(super) len: usize,
    /// How many bytes it takes.
    pub(super) bytes: usize,
}

/// The largest value of the sparse form.
const SPARSE_VALUE_MAX: u8 = 32;
/// The longest run of a value.
const VALUES_MAX: usize = 4;
/// The most zeros that one byte stands for.
const ZEROS_MAX: usize = 64;

impl Run {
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

    /// Writes a run of so many, if there are any.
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
    /// A run of the sparse form, and its first register: the one before the run that was last sought. Whoever goes
    /// through the registers in order finds the next one from there.
    near: (usize, usize),
}

impl SketchMut {
    /// With all registers at zero.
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
        if sketch.is_sparse {
            sketch.runs().try_for_each(|run| run.map(drop))?;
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

    /// Raises a register; whether that changed it. The sparse form becomes the dense one where it would take more than
    /// `sparse_bytes_max`, or cannot hold the value.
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

    /// The same in the sparse form; none if there is no room.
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

    fn run(&self, at: usize) -> Run {
        Run::at(&self.bytes, at).expect("the runs were checked, and cover all registers")
    }

    /// Joins runs of equal values from one on. Redis looks at five places, and so do we: the bytes are to be the same.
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

    /// Changes to the dense form, if it has another one; whether it had.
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
            for index in first..first + run.len {
                raise_dense(&mut dense, index, run.value);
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
                // Near each other, so that runs meet, and at both ends.
                let index = (block * 420 + within).min(REGISTERS - 1);
                let changes = expected[index] < value;
                expected[index] = expected[index].max(value);
                prop_assert_eq!(dense.view().is_raised_by((index, value)), changes);
                prop_assert_eq!(sparse.raise(index, value, bytes_max), changes);
                prop_assert_eq!(dense.raise(index, value, bytes_max), changes);
            }
            // Not shown in full where they differ: they are many.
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
            let mut all = [0; REGISTERS];
            let merged = sketch.merge_into(&mut all);
            prop_assert_eq!(merged, sketch.histogram().map(drop));
            match SketchMut::of(sketch) {
                Ok(mut sketch) => {
                    prop_assert_eq!(merged, Ok(()));
                    prop_assert!(registers(sketch.view()) == all);
                    sketch.raise(REGISTERS - 1, 33, 3000);
                }
                Err(corrupt) => prop_assert_eq!(merged, Err(corrupt)),
            }
        }
    }
}
