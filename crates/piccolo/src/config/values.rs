//! The kinds of values that stand in a configuration: sizes, ports, hosts, addresses, secrets.
//!
//! Each reads itself from TOML and says in its error what it expects, so that a message about a
//! wrong value needs nothing added but the place.

use std::fmt;
use std::marker::PhantomData;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use peer::{HostAddr, HostAddrError};
use serde::Deserialize;
use serde::de::{Deserializer, Error, Unexpected, Visitor};

pub(super) const KIB: u64 = 1 << 10;
pub(super) const MIB: u64 = 1 << 20;
pub(super) const GIB: u64 = 1 << 30;
pub(super) const TIB: u64 = 1 << 40;

/// A number of bytes, written `"64MiB"` or as a plain number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ByteSize(u64);

impl ByteSize {
    const UNITS: [(&'static str, u64); 5] = [
        ("TiB", TIB),
        ("GiB", GIB),
        ("MiB", MIB),
        ("KiB", KIB),
        ("B", 1),
    ];

    pub(crate) const fn from_bytes(bytes: u64) -> ByteSize {
        ByteSize(bytes)
    }

    pub(crate) const fn bytes(self) -> u64 {
        self.0
    }
}

/// The largest unit that divides the size, so that it reads back as the same.
impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, bytes) = ByteSize::UNITS
            .into_iter()
            .find(|(_, bytes)| self.0 >= *bytes && self.0.is_multiple_of(*bytes))
            .unwrap_or(("B", 1));
        write!(f, "{}{unit}", self.0 / bytes)
    }
}

/// Units are those of Redis and of Kubernetes, in any case: `mb`, `Mi` and `MiB` are 2^20 bytes, and
/// `m` is 10^6. A fraction is rounded down to bytes.
impl FromStr for ByteSize {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ByteSize, &'static str> {
        let text = text.trim().to_ascii_lowercase();
        let number = text.trim_end_matches(char::is_alphabetic);
        let factor: u128 = match &text.as_bytes()[number.len()..] {
            b"" | b"b" => 1,
            [prefix, suffix @ ..] => {
                let power = b"kmgt".iter().zip(1..).find(|(known, _)| *known == prefix);
                match (power, suffix) {
                    (Some((_, power)), b"") => 1000_u128.pow(power),
                    (Some((_, power)), b"b" | b"i" | b"ib") => 1024_u128.pow(power),
                    _ => return Err("unknown unit"),
                }
            }
        };
        let number = number.trim_end();
        let (whole, fraction) = number
            .split_once('.')
            .filter(|_| factor > 1)
            .unwrap_or((number, ""));
        let digits = format!("{whole}{fraction}").parse::<u64>().ok();
        let scale = 10_u128.checked_pow(fraction.len() as u32);
        let (digits, scale) = digits.zip(scale).ok_or("invalid number")?;
        u64::try_from(u128::from(digits) * factor / scale)
            .map(ByteSize)
            .map_err(|_| "larger than 2^64 bytes")
    }
}

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ByteSize, D::Error> {
        const SIZE: &str = "a size such as \"64MiB\" (B, KiB, MiB, GiB, TiB) or a number of bytes";
        struct SizeVisitor;

        impl Visitor<'_> for SizeVisitor {
            type Value = ByteSize;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(SIZE)
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<ByteSize, E> {
                text.parse()
                    .map_err(|reason| E::custom(refusal(text, reason, SIZE)))
            }

            fn visit_i64<E: Error>(self, number: i64) -> Result<ByteSize, E> {
                u64::try_from(number)
                    .map(ByteSize)
                    .map_err(|_| E::invalid_value(Unexpected::Signed(number), &self))
            }
        }

        deserializer.deserialize_any(SizeVisitor)
    }
}

/// Reads an integer that fits a `T`. It holds what an error says was expected.
struct Integer<T>(&'static str, PhantomData<T>);

impl<T: TryFrom<i64>> Visitor<'_> for Integer<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        T::try_from(number).map_err(|_| E::invalid_value(Unexpected::Signed(number), &self))
    }
}

/// The same for a string, which the function parses.
struct Text<T>(&'static str, fn(&str) -> Result<T, String>);

impl<T> Visitor<'_> for Text<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        (self.1)(text).map_err(E::custom)
    }
}

/// Reads a port; for `#[serde(deserialize_with)]`.
pub(crate) fn port<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u16, D::Error> {
    let expected = "a port: a number from 1 to 65535, or 0 for any free one";
    deserializer.deserialize_any(Integer(expected, PhantomData))
}

/// Reads the port of a listener that is off by default; for `#[serde(deserialize_with)]`.
pub(crate) fn optional_port<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<u16>, D::Error> {
    port(deserializer).map(Some)
}

/// Reads permissions in octal; for `#[serde(deserialize_with)]`.
pub(crate) fn file_mode<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    const EXPECTED: &str = "octal permissions as a string, such as \"660\"";
    let parse = |text: &str| match u32::from_str_radix(text, 8) {
        Ok(mode @ 1..=0o777) => Ok(mode),
        _ => Err(refusal(text, "not from 1 to 777", EXPECTED)),
    };
    deserializer.deserialize_str(Text(EXPECTED, parse))
}

/// Reads a count of things; for `#[serde(deserialize_with)]`.
pub(crate) fn count<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    deserializer.deserialize_any(Integer("a non-negative integer", PhantomData))
}

/// Reads a duration that stands as whole milliseconds; for `#[serde(deserialize_with)]`.
pub(crate) fn millis<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let millis = Integer("an integer number of milliseconds", PhantomData);
    deserializer
        .deserialize_any(millis)
        .map(Duration::from_millis)
}

/// Where a machine is found: an address, or a name that is resolved anew each time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Host {
    /// An IPv4 or IPv6 address.
    Ip(IpAddr),
    /// A host name, in lower case.
    Name(String),
}

impl Host {
    /// Whether it is certain, without resolving it, that only this machine can connect.
    pub(crate) fn is_loopback(&self) -> bool {
        match self {
            Host::Ip(ip) => ip.is_loopback(),
            Host::Name(name) => name == "localhost",
        }
    }
}

/// An IPv6 address stands in brackets, as before a port.
impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Ip(IpAddr::V4(address)) => write!(f, "{address}"),
            Host::Ip(IpAddr::V6(address)) => write!(f, "[{address}]"),
            Host::Name(name) => f.write_str(name),
        }
    }
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Host, &'static str> {
        if let Ok(address) = text.parse() {
            return Ok(Host::Ip(address));
        }
        if let Some(inner) = text
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'))
        {
            return inner
                .parse()
                .map(|address| Host::Ip(IpAddr::V6(address)))
                .map_err(|_| "no IPv6 address in the brackets");
        }
        if text.parse::<HostAddr>().is_ok() {
            return Err("the port belongs in bind_port");
        }
        match format!("{text}:1").parse::<HostAddr>() {
            Ok(address) => Ok(Host::Name(address.host())),
            Err(_) => Err("neither an address nor a host name"),
        }
    }
}

impl<'de> Deserialize<'de> for Host {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Host, D::Error> {
        const EXPECTED: &str = "an IPv4 address, an IPv6 address or a host name";
        let parse = |text: &str| text.parse().map_err(|why| refusal(text, why, EXPECTED));
        deserializer.deserialize_str(Text(EXPECTED, parse))
    }
}

/// A host with an optional port.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Endpoint {
    pub(crate) host: Host,
    pub(crate) port: Option<u16>,
}

impl Endpoint {
    /// As `host:port`, with `port` if it has none.
    pub(crate) fn or_port(&self, port: u16) -> String {
        format!("{}:{}", self.host, self.port.unwrap_or(port))
    }
}

impl TryFrom<String> for Endpoint {
    type Error = HostAddrError;

    fn try_from(text: String) -> Result<Endpoint, HostAddrError> {
        if let Ok(host) = text.parse() {
            return Ok(Endpoint { host, port: None });
        }
        let address: HostAddr = text.parse()?;
        let host = address.host();
        Ok(Endpoint {
            host: host.parse().map_or(Host::Name(host), Host::Ip),
            port: Some(address.port()),
        })
    }
}

/// An address that others dial, as it stands in a configuration.
struct Dialled(HostAddr);

impl<'de> Deserialize<'de> for Dialled {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Dialled, D::Error> {
        let expected = "\"host:port\", such as \"127.0.0.1:19919\"";
        let parse = |text: &str| text.parse().map_err(|why: HostAddrError| why.to_string());
        deserializer
            .deserialize_str(Text(expected, parse))
            .map(Dialled)
    }
}

/// Reads a list of addresses that are dialled; for `#[serde(deserialize_with)]`.
pub(crate) fn addresses<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<HostAddr>, D::Error> {
    let addresses: Vec<Dialled> = Vec::deserialize(deserializer)?;
    Ok(addresses
        .into_iter()
        .map(|Dialled(address)| address)
        .collect())
}

/// A password. `Debug` never shows it, nor does an error about it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Secret(String);

impl Secret {
    pub(super) fn new(text: String) -> Secret {
        Secret(text)
    }

    pub(crate) fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Secret, D::Error> {
        struct SecretVisitor;

        impl SecretVisitor {
            fn refuse<T, E: Error>(kind: &str) -> Result<T, E> {
                Err(E::custom(format_args!(
                    "{kind}, expected a non-empty string"
                )))
            }
        }

        // What serde says of a wrong type holds the value, so each type is refused here.
        impl Visitor<'_> for SecretVisitor {
            type Value = Secret;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a non-empty string")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Secret, E> {
                match text {
                    "" => SecretVisitor::refuse("an empty string"),
                    _ => Ok(Secret(text.to_owned())),
                }
            }

            fn visit_i64<E: Error>(self, _: i64) -> Result<Secret, E> {
                SecretVisitor::refuse("a number")
            }

            fn visit_f64<E: Error>(self, _: f64) -> Result<Secret, E> {
                SecretVisitor::refuse("a number")
            }

            fn visit_bool<E: Error>(self, _: bool) -> Result<Secret, E> {
                SecretVisitor::refuse("true or false")
            }
        }

        deserializer.deserialize_any(SecretVisitor)
    }
}

fn refusal(text: &str, reason: &str, expected: &str) -> String {
    format!("invalid value: {text:?} ({reason}), expected {expected}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_read_back_what_they_show() {
        for (text, bytes) in [
            ("0B", 0),
            ("1B", 1),
            ("64KiB", 65_536),
            ("64MiB", 64 << 20),
            ("3TiB", 3 << 40),
        ] {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)));
            assert_eq!(ByteSize(bytes).to_string(), text);
        }
        assert_eq!(
            "1048577"
                .parse::<ByteSize>()
                .map(|size| size.to_string())
                .unwrap(),
            "1048577B"
        );
        assert_eq!("64 MiB".parse(), Ok(ByteSize(64 << 20)));
    }

    #[test]
    fn sizes_have_the_units_of_redis_and_kubernetes() {
        for (text, bytes) in [
            ("64mb", 64 << 20),
            ("1GB", 1 << 30),
            ("64Mi", 64 << 20),
            ("64M", 64_000_000),
            (" 1.5 gib ", 3 << 29),
        ] {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)), "{text}");
        }
    }

    #[test]
    fn sizes_that_say_nothing_are_refused() {
        for text in [
            "",
            "MiB",
            "64 megs",
            "1,5GiB",
            "1.5",
            "1.2.3mb",
            "-1B",
            "18446744073709551616",
            "16777216TiB",
        ] {
            assert!(text.parse::<ByteSize>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn hosts_are_addresses_or_names() {
        assert_eq!("127.0.0.1".parse(), Ok(Host::Ip([127, 0, 0, 1].into())));
        assert_eq!("[::1]".parse::<Host>(), "::1".parse());
        assert_eq!(
            "Node-1.example".parse(),
            Ok(Host::Name("node-1.example".to_owned()))
        );
        for text in [
            "",
            "256.1.1.1",
            "1.2.3",
            "a b",
            "a..b",
            "host:1",
            "[::1",
            ".",
            "a,b",
            "ü",
        ] {
            assert!(text.parse::<Host>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_secret_is_never_shown() {
        assert_eq!(format!("{:?}", Secret("hunter2".to_owned())), "<redacted>");
    }
}
