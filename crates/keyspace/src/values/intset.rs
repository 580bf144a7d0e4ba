//! Small sets of integers, stored in ascending order with a common width.
//!
//! | bytes | what |
//! | --- | --- |
//! | 1 | the width: 2, 4 or 8 |
//! | width each | the numbers, little-endian |
//!
//! An integer that does not fit widens all elements. The width never shrinks.

/// The encoding of an empty intset.
pub(crate) const EMPTY: &[u8] = &[2];

/// A read-only view of an intset.
#[derive(Clone, Copy)]
pub(crate) struct Intset<'b> {
    bytes: &'b [u8],
}

impl<'b> Intset<'b> {
    /// Wraps bytes that are known to be a valid intset.
    pub(crate) fn new(bytes: &'b [u8]) -> Intset<'b> {
        Intset { bytes }
    }

    /// Validates and wraps bytes; `None` if they are not a valid intset.
    pub(crate) fn checked(bytes: &'b [u8]) -> Option<Intset<'b>> {
        let set = Intset { bytes };
        let width = usize::from(*bytes.first()?);
        let whole = matches!(width, 2 | 4 | 8) && (bytes.len() - 1).is_multiple_of(width);
        (whole && set.iter().is_sorted_by(|one, other| one < other)).then_some(set)
    }

    #[inline]
    pub(crate) fn width(&self) -> usize {
        usize::from(self.bytes[0])
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        (self.bytes.len() - 1) >> self.width().trailing_zeros()
    }

    /// The byte offset of the integer at `index`.
    pub(crate) fn offset_of(&self, index: usize) -> usize {
        1 + index * self.width()
    }

    /// The integer at `index`, in ascending order.
    #[inline]
    pub(crate) fn get(&self, index: usize) -> i64 {
        match self.width() {
            2 => i16::from_le_bytes(self.numbers()[index]).into(),
            4 => i32::from_le_bytes(self.numbers()[index]).into(),
            _ => i64::from_le_bytes(self.numbers()[index]),
        }
    }

    #[inline]
    fn numbers<const WIDTH: usize>(&self) -> &'b [[u8; WIDTH]] {
        self.bytes[1..].as_chunks().0
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = i64> + use<'b> {
        let set = *self;
        (0..set.len()).map(move |index| set.get(index))
    }

    /// Returns the index of `number`, or its insertion index as the error.
    #[inline]
    pub(crate) fn find(&self, number: i64) -> Result<usize, usize> {
        match self.width() {
            2 => {
                (self.numbers()).binary_search_by_key(&number, |it| i16::from_le_bytes(*it).into())
            }
            4 => {
                (self.numbers()).binary_search_by_key(&number, |it| i32::from_le_bytes(*it).into())
            }
            _ => (self.numbers()).binary_search_by_key(&number, |it| i64::from_le_bytes(*it)),
        }
    }

    /// Encodes the same integers with a larger `width`.
    pub(crate) fn widened(&self, width: usize) -> Vec<u8> {
        encode(self.iter(), width)
    }
}

/// The intset of these ascending integers, which must all fit in `width`.
pub(crate) fn encode(numbers: impl Iterator<Item = i64>, width: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(1 + numbers.size_hint().0 * width + size_of::<i64>());
    bytes.push(width as u8);
    for number in numbers {
        // A copy of constant size needs no call to `memcpy`.
        bytes.extend(number.to_le_bytes());
        bytes.truncate(bytes.len() - size_of::<i64>() + width);
    }
    bytes
}

/// The width that a number needs.
pub(crate) fn width_of(number: i64) -> usize {
    match number {
        -0x8000..=0x7fff => 2,
        -0x8000_0000..=0x7fff_ffff => 4,
        _ => 8,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(numbers: &[i64], width: usize) -> Vec<u8> {
        encode(numbers.iter().copied(), width)
    }

    #[test]
    fn numbers_are_found_and_widened() {
        let bytes = set(&[-0x8000, -3, 0, 5, 0x7fff], 2);
        let small = Intset::checked(&bytes).expect("it is a set");
        assert_eq!(small.find(-3), Ok(1));
        assert_eq!(small.find(4), Err(3));
        assert_eq!(small.find(i64::MAX), Err(5));
        for width in [4, 8] {
            let wide = small.widened(width);
            let wide = Intset::checked(&wide).expect("it is a set");
            assert!(wide.iter().eq(small.iter()));
        }
        assert_eq!([0x7fff, 0x8000, 1 << 31].map(width_of), [2, 4, 8]);
    }

    #[test]
    fn malformed_intsets_are_refused() {
        assert!(Intset::checked(EMPTY).is_some());
        for bytes in [
            &[][..],
            &[3],
            &[2, 1],
            &[0],
            &set(&[1, 1], 2),
            &set(&[2, 1], 4),
        ] {
            assert!(Intset::checked(bytes).is_none(), "{bytes:?}");
        }
    }
}
