//! Search areas: containment tests, and the geohash cells that cover an area.

use command_spec::Meter;

use std::f64::consts::PI;

use super::cell::{Cell, Extent, Position, STEPS};
use super::polygon::Polygon;

/// The radius of the earth, modelled as a sphere, in metres.
const EARTH_RADIUS: f64 = 6_372_797.560856;
/// Half of the width of a map in Web Mercator, in metres, as Redis has it.
const HALF_OF_MAP: f64 = 20_037_726.37;
pub(super) const RADIAN: f64 = PI / 180.0;

/// A circle or a rectangle, measured in the area's unit; or a polygon.
#[derive(Clone, Debug)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Rectangle { width: f64, height: f64 },
    Polygon(Polygon),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Area<'s> {
    pub(super) center: Position,
    pub(super) shape: &'s Shape,
    /// The length of the shape's unit, in metres.
    pub(super) unit: f64,
}

/// The great-circle distance between two positions, in metres.
///
/// Distances can be stored, so this uses `libm`, whose results are the same on every machine, unlike those of the system's library.
pub(super) fn distance(one: Position, other: Position) -> f64 {
    let half = libm::sin((other.longitude * RADIAN - one.longitude * RADIAN) / 2.0);
    if half == 0.0 {
        return along_meridian(one, other);
    }
    let (from, to) = (one.latitude * RADIAN, other.latitude * RADIAN);
    let up = libm::sin((to - from) / 2.0);
    let chord = up * up + libm::cos(from) * libm::cos(to) * half * half;
    2.0 * EARTH_RADIUS * libm::asin(chord.sqrt())
}

fn along_meridian(one: Position, other: Position) -> f64 {
    EARTH_RADIUS * (other.latitude * RADIAN - one.latitude * RADIAN).abs()
}

impl Area<'_> {
    /// The distance of `position` from the centre, in metres; `None` if it is outside the area.
    pub(super) fn distance_to(&self, position: Position, meter: &Meter) -> Option<f64> {
        match *self.shape {
            Shape::Circle { radius } => {
                let distance = distance(self.center, position);
                (distance <= radius * self.unit).then_some(distance)
            }
            Shape::Rectangle { width, height } => {
                let beside = Position {
                    latitude: position.latitude,
                    ..self.center
                };
                let is_in = along_meridian(position, self.center) <= height * self.unit / 2.0
                    && distance(position, beside) <= width * self.unit / 2.0;
                is_in.then(|| distance(self.center, position))
            }
            Shape::Polygon(ref polygon) => polygon
                .contains(position, meter)
                .then(|| distance(self.center, position)),
        }
    }

    /// The bounding box, as ranges of longitude and latitude.
    fn bounds(&self) -> (Extent, Extent) {
        let (width, height) = match *self.shape {
            Shape::Circle { radius } => (radius, radius),
            Shape::Rectangle { width, height } => (width / 2.0, height / 2.0),
            Shape::Polygon(ref polygon) => return polygon.bounds(),
        };
        let (width, height) = (self.unit * width, self.unit * height);
        let Position {
            longitude,
            latitude,
        } = self.center;
        let north = height / EARTH_RADIUS / RADIAN;
        // A degree of longitude is shortest at the edge of the area that is nearer to the pole, so use that edge's latitude.
        let polar = if latitude < 0.0 {
            latitude - north
        } else {
            latitude + north
        };
        let east = width / EARTH_RADIUS / libm::cos(polar * RADIAN) / RADIAN;
        (
            (longitude - east, longitude + east),
            (latitude - north, latitude + north),
        )
    }

    /// The geohash precision, in steps, at which nine cells usually cover the area.
    fn steps(&self) -> u32 {
        let radius = match *self.shape {
            Shape::Circle { radius } => radius,
            Shape::Rectangle { width, height } => {
                (width / 2.0 * (width / 2.0) + height / 2.0 * (height / 2.0)).sqrt()
            }
            Shape::Polygon(ref polygon) => polygon.radius(self.center),
        };
        let mut radius = radius * self.unit;
        if radius == 0.0 {
            return STEPS;
        }
        let mut steps = 1;
        while radius < HALF_OF_MAP {
            radius *= 2.0;
            steps += 1;
        }
        let latitude = self.center.latitude.abs();
        let for_poles = i32::from(latitude > 66.0) + i32::from(latitude > 80.0);
        (steps - 2 - for_poles).clamp(1, STEPS as i32) as u32
    }

    /// The cells that cover the area, in the order in which Redis searches them: the centre, the sides, then the corners.
    pub(super) fn cells(&self) -> Vec<Cell> {
        const AROUND: [(i32, i32); 9] = [
            (0, 0),
            (0, 1),
            (0, -1),
            (1, 0),
            (-1, 0),
            (1, 1),
            (-1, 1),
            (1, -1),
            (-1, -1),
        ];
        let (longitudes, latitudes) = self.bounds();
        let mut steps = self.steps();
        let mut middle = Cell::of(self.center, steps);
        let edges = |east, north| middle.beside(east, north).extents();
        let ((west, _), _) = edges(-1, 0);
        let ((_, east), _) = edges(1, 0);
        let (_, (south, _)) = edges(0, -1);
        let (_, (_, north)) = edges(0, 1);
        let is_short = west > longitudes.0
            || east < longitudes.1
            || south > latitudes.0
            || north < latitudes.1;
        if steps > 1 && is_short {
            steps -= 1;
            middle = Cell::of(self.center, steps);
        }
        let (x, y) = middle.extents();
        let reaches = |by: i32, cell: Extent, area: Extent| match by {
            0 => true,
            1 => cell.1 <= area.1,
            _ => cell.0 >= area.0,
        };
        let is_needed = |(east, north): &(i32, i32)| {
            steps < 2 || reaches(*east, x, longitudes) && reaches(*north, y, latitudes)
        };
        let around = AROUND.into_iter().filter(is_needed);
        let mut cells: Vec<Cell> = around
            .map(|(east, north)| middle.beside(east, north))
            .collect();
        // At the lowest precision the whole earth has only four cells, so neighbours may coincide.
        cells.dedup();
        cells
    }
}
