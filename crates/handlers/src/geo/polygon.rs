//! Polygons whose edges are straight in longitude and latitude, for Valkey's `BYPOLYGON`.

use super::area::{RADIAN, distance};
use super::cell::{Extent, Position};
use command_spec::Meter;

/// At least three vertices; the last one is joined to the first.
#[derive(Clone, Debug)]
pub(super) struct Polygon(pub(super) Vec<Position>);

impl Polygon {
    /// The mean of the vertices on the sphere. Distances are measured from it.
    pub(super) fn center(&self) -> Position {
        let (mut x, mut y, mut z) = (0.0, 0.0, 0.0);
        for vertex in &self.0 {
            let (longitude, latitude) = (vertex.longitude * RADIAN, vertex.latitude * RADIAN);
            x += libm::cos(latitude) * libm::cos(longitude);
            y += libm::cos(latitude) * libm::sin(longitude);
            z += libm::sin(latitude);
        }
        Position {
            longitude: libm::atan2(y, x) / RADIAN,
            latitude: libm::atan2(z, (x * x + y * y).sqrt()) / RADIAN,
        }
    }

    /// The bounding box, as ranges of longitude and latitude.
    pub(super) fn bounds(&self) -> (Extent, Extent) {
        let extent = |of: fn(&Position) -> f64| {
            let widen = |(low, high): Extent, degrees: f64| (low.min(degrees), high.max(degrees));
            self.0.iter().map(of).fold((f64::MAX, f64::MIN), widen)
        };
        (
            extent(|vertex| vertex.longitude),
            extent(|vertex| vertex.latitude),
        )
    }

    /// The distance from `center` to the farthest corner of the bounds, in metres.
    pub(super) fn radius(&self, center: Position) -> f64 {
        let ((west, east), (south, north)) = self.bounds();
        let corners = [(west, south), (west, north), (east, south), (east, north)];
        let distances = corners.map(|(longitude, latitude)| {
            distance(
                center,
                Position {
                    longitude,
                    latitude,
                },
            )
        });
        distances.into_iter().fold(0.0, f64::max)
    }

    /// The even-odd rule: a ray to the east from inside crosses an odd number of edges.
    pub(super) fn contains(&self, point: Position, meter: &Meter) -> bool {
        meter.add(self.0.len(), 1);
        let edges = self.0.iter().cycle().skip(1).zip(&self.0);
        let crossed = edges.filter(|(one, other)| {
            let spans = (one.latitude > point.latitude) != (other.latitude > point.latitude);
            let (east, north) = (
                other.longitude - one.longitude,
                other.latitude - one.latitude,
            );
            spans
                && point.longitude < east * (point.latitude - one.latitude) / north + one.longitude
        });
        crossed.count() % 2 == 1
    }
}
