//! Positions and geohash cells. Each step halves the ranges of longitude and latitude, and a cell's number interleaves the bits of both.
//! Nearby cells therefore mostly have nearby numbers.
//!
//! A sorted set score is the number of a cell of 26 steps. Every operation matches Redis, so that equal positions get equal scores.

/// A point on the earth, in degrees.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Position {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

/// A range, as its lower and upper bound.
pub(super) type Extent = (f64, f64);

const LONGITUDES: Extent = (-180.0, 180.0);
/// The latitude limits of Web Mercator (EPSG:3857), at which the map is square.
const LATITUDES: Extent = (-85.05112878, 85.05112878);
/// The precision of the cells in scores, in steps.
pub(super) const STEPS: u32 = 26;

impl Position {
    /// `None` if a coordinate is out of range.
    pub(super) fn new(longitude: f64, latitude: f64) -> Option<Position> {
        let is_in = |at: f64, (from, to): Extent| from <= at && at <= to;
        (is_in(longitude, LONGITUDES) && is_in(latitude, LATITUDES)).then_some(Position {
            longitude,
            latitude,
        })
    }

    /// The middle of the cell of a score.
    pub(super) fn of_score(score: f64) -> Position {
        // A score need not be a valid geohash. One that exceeds 64 bits counts as 0, as in Redis on x86-64.
        let bits = if score < 0.0 {
            score as i64 as u64
        } else if score < u64::MAX as f64 {
            score as u64
        } else {
            0
        };
        let cell = Cell {
            x: deinterleave(bits >> 1),
            y: deinterleave(bits),
            steps: STEPS,
        };
        let (longitudes, latitudes) = cell.extents();
        let middle =
            |(from, to): Extent, (least, most): Extent| ((from + to) / 2.0).clamp(least, most);
        Position {
            longitude: middle(longitudes, LONGITUDES),
            latitude: middle(latitudes, LATITUDES),
        }
    }

    /// The position's score: the number of its cell.
    pub(super) fn score(self) -> f64 {
        Cell::of(self, STEPS).bits() as f64
    }

    /// The standard geohash string. Unlike a score, it covers all latitudes up to the poles.
    pub(super) fn geohash(self) -> String {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let bits = Cell::within(self, (-90.0, 90.0), STEPS).bits();
        let letter = |nth: u32| {
            // 52 bits fill ten characters. The eleventh is always present and carries no information.
            let index = match nth {
                10 => 0,
                _ => bits >> (52 - 5 * (nth + 1)) & 31,
            };
            char::from(LETTERS[index as usize])
        };
        (0..11).map(letter).collect()
    }
}

/// A geohash cell with a precision of `steps`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Cell {
    x: u32,
    y: u32,
    steps: u32,
}

impl Cell {
    pub(super) fn of(position: Position, steps: u32) -> Cell {
        Cell::within(position, LATITUDES, steps)
    }

    fn within(position: Position, latitudes: Extent, steps: u32) -> Cell {
        let index = |at: f64, (from, to): Extent| {
            ((at - from) / (to - from) * (1_u64 << steps) as f64) as u32
        };
        Cell {
            x: index(position.longitude, LONGITUDES),
            y: index(position.latitude, latitudes),
            steps,
        }
    }

    /// The cell at an offset of `east` and `north` cells, wrapping around.
    pub(super) fn beside(self, east: i32, north: i32) -> Cell {
        let moved = |index: u32, by: i32| match by {
            0 => index,
            by => index.wrapping_add_signed(by) & ((1 << self.steps) - 1),
        };
        Cell {
            x: moved(self.x, east),
            y: moved(self.y, north),
            ..self
        }
    }

    /// The cell's ranges of longitude and latitude.
    pub(super) fn extents(self) -> (Extent, Extent) {
        let count = (1_u64 << self.steps) as f64;
        let edge = |index: u32, (from, to): Extent| from + f64::from(index) / count * (to - from);
        let extent = |index: u32, of: Extent| (edge(index, of), edge(index.wrapping_add(1), of));
        (extent(self.x, LONGITUDES), extent(self.y, LATITUDES))
    }

    /// The half-open range of scores inside the cell.
    pub(super) fn scores(self) -> Extent {
        let below = 2 * (STEPS - self.steps);
        let bits = self.bits();
        ((bits << below) as f64, ((bits + 1) << below) as f64)
    }

    fn bits(self) -> u64 {
        spread(self.y) | spread(self.x) << 1
    }
}

/// The shifts and masks of each stage of bit interleaving.
const GAPS: [(u32, u64); 5] = [
    (16, 0x0000_ffff_0000_ffff),
    (8, 0x00ff_00ff_00ff_00ff),
    (4, 0x0f0f_0f0f_0f0f_0f0f),
    (2, 0x3333_3333_3333_3333),
    (1, 0x5555_5555_5555_5555),
];

/// Inserts a zero above each bit.
fn spread(number: u32) -> u64 {
    GAPS.iter().fold(u64::from(number), |bits, (by, mask)| {
        (bits | bits << by) & mask
    })
}

/// The inverse of [`spread`]: extracts every other bit, starting with the lowest.
fn deinterleave(bits: u64) -> u32 {
    let bits = GAPS.iter().rev().fold(bits, |bits, (by, mask)| {
        let bits = bits & mask;
        bits | bits >> by
    });
    bits as u32
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn bits_are_taken_in_turn() {
        for number in [0, 1, 2, 0x1234_5678, 0x8000_0001, u32::MAX] {
            let spread = spread(number);
            assert_eq!(spread & 0xaaaa_aaaa_aaaa_aaaa, 0);
            assert_eq!(deinterleave(spread), number);
            assert_eq!(deinterleave(spread | 0xaaaa_aaaa_aaaa_aaaa), number);
        }
        assert_eq!(spread(0b1011), 0b0100_0101);
    }

    #[test]
    fn a_position_is_in_its_cell_and_in_none_beside_it() {
        let position = Position::new(13.361389, 38.115556).unwrap();
        for steps in 1..=STEPS {
            let cell = Cell::of(position, steps);
            let has = |cell: Cell| {
                let (longitudes, latitudes) = cell.extents();
                let (from, to) = cell.scores();
                let inside = longitudes.0 <= position.longitude
                    && position.longitude < longitudes.1
                    && latitudes.0 <= position.latitude
                    && position.latitude < latitudes.1;
                assert_eq!(inside, from <= position.score() && position.score() < to);
                inside
            };
            assert!(has(cell));
            for (east, north) in [(0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, -1)] {
                assert!(!has(cell.beside(east, north)), "{steps} steps");
            }
            assert_eq!(cell.beside(1, -1).beside(-1, 1), cell);
        }
    }
}
