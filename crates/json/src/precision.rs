//! The float formats of typed arrays. Conversions are in software, so that all processors round alike.

/// A binary floating-point format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    /// IEEE 754 binary16.
    F16,
    /// bfloat16, the upper half of binary32.
    BF16,
    /// IEEE 754 binary32.
    F32,
    /// IEEE 754 binary64, the precision of all other floats.
    F64,
}

impl Precision {
    pub(crate) const ALL: [Precision; 4] = [Self::F16, Self::BF16, Self::F32, Self::F64];

    pub(crate) fn bytes(self) -> usize {
        [2, 2, 4, 8][self as usize]
    }

    /// The nearest number of this format; none if it is out of range.
    pub fn round(self, number: f64) -> Option<f64> {
        // As in Redis, the lowest bits do not decide a tie.
        let (number, fraction_bits, exponent_max) = match self {
            Precision::F16 => (Precision::F32.round(number)?, 10, 15),
            Precision::BF16 => (f64::from_bits(number.to_bits() >> 32 << 32), 7, 127),
            Precision::F32 => return Some(f64::from(number as f32)).filter(|it| it.is_finite()),
            Precision::F64 => return Some(number),
        };
        let unit = libm::ilogb(number).max(1 - exponent_max) - fraction_bits;
        let rounded = libm::scalbn(libm::scalbn(number, -unit).round_ties_even(), unit);
        (libm::ilogb(rounded) <= exponent_max).then_some(rounded)
    }

    pub(crate) fn holds(self, number: f64) -> bool {
        self.round(number) == Some(number)
    }

    /// The bits of a number that it holds.
    pub(crate) fn encode(self, number: f64) -> u64 {
        match self {
            // Scaling by the difference of the exponent biases aligns the fields, also those of subnormal numbers.
            Precision::F16 => {
                let bits = libm::scalbn(number, -1008).to_bits();
                (bits >> 48 & 0x8000) | (bits >> 42 & 0x7fff)
            }
            Precision::BF16 => Precision::F32.encode(number) >> 16,
            Precision::F32 => (number as f32).to_bits().into(),
            Precision::F64 => number.to_bits(),
        }
    }

    pub(crate) fn decode(self, bits: u64) -> f64 {
        match self {
            Precision::F16 if bits & 0x7c00 == 0x7c00 => f64::NAN,
            Precision::F16 => {
                let aligned = (bits & 0x8000) << 48 | (bits & 0x7fff) << 42;
                libm::scalbn(f64::from_bits(aligned), 1008)
            }
            Precision::BF16 => Precision::F32.decode(bits << 16),
            Precision::F32 => f32::from_bits(bits as u32).into(),
            Precision::F64 => f64::from_bits(bits),
        }
    }

    /// Prints a number with the digits that identify it in this format.
    pub(crate) fn print(self, number: f64, buffer: &mut ryu::Buffer) -> &str {
        match self {
            Precision::F32 => buffer.format_finite(number as f32),
            Precision::F16 | Precision::BF16 if number.fract() != 0.0 => {
                let first = -libm::log10(number.abs()).floor() as i32;
                let mut candidates = (first.max(0)..first + 5).map(|decimals| {
                    let scale = power_of_ten(decimals);
                    (number * scale).round() / scale
                });
                let short = candidates.find(|it| self.round(*it) == Some(number));
                buffer.format_finite(short.unwrap_or(number))
            }
            _ => buffer.format_finite(number),
        }
    }
}

/// By squaring, whose rounding gives the digits that Redis prints. `powi` may differ between platforms.
fn power_of_ten(exponent: i32) -> f64 {
    let squares = std::iter::successors(Some(10.0), |it| Some(it * it)).zip(0..8);
    squares
        .filter(|(_, bit)| exponent >> bit & 1 == 1)
        .map(|(square, _)| square)
        .product()
}
