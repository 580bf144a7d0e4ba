//! The element types of blobs.

/// The type of the elements in a blob. They are little-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum Element {
    Float32,
    Float64,
    Float16,
    BFloat16,
    Int8,
    Uint8,
}

impl Element {
    /// The size of one.
    pub fn size_bytes(self) -> usize {
        match self {
            Element::Float64 => 8,
            Element::Float32 => 4,
            Element::Float16 | Element::BFloat16 => 2,
            Element::Int8 | Element::Uint8 => 1,
        }
    }

    /// The elements of a blob; `None` unless it has exactly `dimensions`, and all are finite.
    pub fn decode(self, blob: &[u8], dimensions: usize) -> Option<Vec<f64>> {
        if dimensions.checked_mul(self.size_bytes())? != blob.len() {
            return None;
        }
        let vector = match self {
            Element::Float32 => convert(blob, f32::from_le_bytes),
            Element::Float64 => convert(blob, f64::from_le_bytes),
            Element::Float16 => convert(blob, |bytes| from_half(u16::from_le_bytes(bytes))),
            Element::BFloat16 => convert(blob, |[low, high]| f32::from_le_bytes([0, 0, low, high])),
            Element::Int8 => convert(blob, |bytes| f32::from(i8::from_le_bytes(bytes))),
            Element::Uint8 => convert(blob, |[byte]| f32::from(byte)),
        };
        vector.iter().all(|x| x.is_finite()).then_some(vector)
    }
}

fn convert<const SIZE: usize, T: Into<f64>>(
    blob: &[u8],
    one: impl Fn([u8; SIZE]) -> T,
) -> Vec<f64> {
    blob.as_chunks()
        .0
        .iter()
        .map(|it| one(*it).into())
        .collect()
}

/// Widens IEEE 754's binary16, but turns NaN into an infinity.
fn from_half(bits: u16) -> f32 {
    let (exponent, fraction) = (u32::from(bits >> 10 & 0x1f), bits & 0x3ff);
    let magnitude = match exponent {
        0 => f32::from(fraction) / (1 << 24) as f32,
        0x1f => f32::INFINITY,
        _ => f32::from_bits((exponent + 127 - 15) << 23 | u32::from(fraction) << 13),
    };
    if bits >> 15 == 0 {
        magnitude
    } else {
        -magnitude
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_is_decoded() {
        let cases: [(Element, &[u8], &[f64]); 8] = [
            (
                Element::Float32,
                &[0, 0, 0xc0, 0x3f, 0, 0, 0, 0xc0],
                &[1.5, -2.0],
            ),
            (Element::Float64, &0.1f64.to_le_bytes(), &[0.1]),
            (
                Element::Float16,
                &[0, 0x3e, 0, 0xc0, 0xff, 0x7b],
                &[1.5, -2.0, 65504.0],
            ),
            (
                Element::Float16,
                &[0, 0, 1, 0x80],
                &[0.0, -1.0 / 16_777_216.0],
            ),
            (
                Element::Float16,
                &[0, 2, 0, 4],
                &[1.0 / 32768.0, 1.0 / 16384.0],
            ),
            (Element::BFloat16, &[0xc0, 0x3f, 0, 0xc0], &[1.5, -2.0]),
            (Element::Int8, &[0x7f, 0x80, 0xff], &[127.0, -128.0, -1.0]),
            (Element::Uint8, &[0x7f, 0x80, 0xff], &[127.0, 128.0, 255.0]),
        ];
        for (element, blob, vector) in cases {
            assert_eq!(element.decode(blob, vector.len()).unwrap(), vector);
            assert_eq!(element.decode(&blob[1..], vector.len()), None);
            assert_eq!(element.decode(blob, vector.len() - 1), None);
            assert_eq!(element.decode(blob, usize::MAX), None);
        }
    }

    #[test]
    fn elements_that_are_not_finite_are_refused() {
        let cases: [(Element, &[u8]); 6] = [
            (Element::Float32, &f32::NAN.to_le_bytes()),
            (Element::Float32, &f32::NEG_INFINITY.to_le_bytes()),
            (Element::Float64, &f64::INFINITY.to_le_bytes()),
            (Element::Float16, &[0, 0x7c]),
            (Element::Float16, &[1, 0xfe]),
            (Element::BFloat16, &[0x80, 0x7f]),
        ];
        for (element, blob) in cases {
            assert_eq!(element.decode(blob, 1), None, "{element:?}");
        }
    }
}
