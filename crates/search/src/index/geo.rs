//! Distances on the earth, and an order of points in which a circle lies within a few ranges.

use std::ops::RangeInclusive;

/// The same as in the geospatial commands.
const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
/// The most cells of a cover in each direction.
const CELLS_MAX: i64 = 4;

/// The haversine distance between two longitudes and latitudes.
pub(super) fn meters(one: (f64, f64), other: (f64, f64)) -> f64 {
    let half = |from: f64, to: f64| libm::sin((to - from).to_radians() / 2.0);
    let (east, north) = (half(one.0, other.0), half(one.1, other.1));
    let shrink = libm::cos(one.1.to_radians()) * libm::cos(other.1.to_radians());
    let chord = libm::sqrt(north * north + shrink * east * east);
    2.0 * EARTH_RADIUS_METERS * libm::asin(chord.min(1.0))
}

/// Degrees in units of which a circle has 2^32.
fn grid(degrees: f64) -> i64 {
    libm::floor(degrees.clamp(-720.0, 720.0) / 360.0 * (1_u64 << 32) as f64) as i64
}

/// Interleaves the lower 32 bits of both, so that longitudes wrap around.
fn interleave(east: i64, north: i64) -> u64 {
    let spread = |half: i64| {
        [16, 8, 4, 2, 1]
            .iter()
            .fold(u64::from(half as u32), |bits, shift| {
                (bits | bits << shift) & (u64::MAX / ((1 << shift) + 1))
            })
    };
    spread(east) << 1 | spread(north)
}

/// The place of a point on the Z-order curve.
pub(super) fn code((longitude, latitude): (f64, f64)) -> u64 {
    interleave(grid(longitude), grid(latitude))
}

/// Ranges that have the codes of all points within a circle, and of some others.
pub(super) fn cover((longitude, latitude): (f64, f64), meters: f64) -> Vec<RangeInclusive<u64>> {
    // The margin exceeds all rounding errors.
    let angle = meters.max(0.0) / EARTH_RADIUS_METERS * 1.001 + 1e-9;
    let height = angle.to_degrees().min(180.0);
    let width = match latitude.abs() + height < 89.9 {
        true => libm::asin(libm::sin(angle) / libm::cos(latitude.to_radians())).to_degrees(),
        false => 180.0,
    };
    let sides = [(longitude, width), (latitude, height)]
        .map(|(middle, half)| (grid(middle - half), grid(middle + half)));
    let fits = |shift: &u32| {
        (sides.iter()).all(|(low, high)| (high >> shift) - (low >> shift) < CELLS_MAX)
    };
    let shift = (0..31).find(fits).unwrap_or(31);
    let [columns, rows] = sides.map(|(low, high)| low >> shift..=high >> shift);
    let mut starts: Vec<u64> = columns
        .flat_map(|east| (rows.clone()).map(move |north| interleave(east << shift, north << shift)))
        .collect();
    starts.sort_unstable();
    starts.dedup();
    let cell = |start| start..=start | ((1 << (2 * shift)) - 1);
    starts.into_iter().map(cell).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_distance_is_that_of_geodist() {
        let distance = meters((13.361_389, 38.115_556), (15.087_269, 37.502_669));
        assert_eq!(distance.round(), 166_274.0);
    }

    #[test]
    fn a_cover_has_the_edge_of_its_circle() {
        let mut rng = base::Rng::new(1);
        let mut around = |span: f64| (rng.below(2001) as f64 / 1000.0 - 1.0) * span;
        for round in 0..4000 {
            let span = 200.0 / f64::from(1 << (round % 24));
            let center = (around(200.0).clamp(-180.0, 180.0), around(90.0));
            let longitude = (center.0 + around(span) + 540.0) % 360.0 - 180.0;
            let point = (longitude, (center.1 + around(span)).clamp(-90.0, 90.0));
            let ranges = cover(center, meters(center, point));
            assert!(ranges.len() <= 16);
            let is_covered = ranges.iter().any(|range| range.contains(&code(point)));
            assert!(is_covered, "{center:?} {point:?}");
        }
    }
}
