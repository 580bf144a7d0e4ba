//! Numbers keep all their bits.

use base::Rng;
use json::codec::{cbor, text};
use json::{Error, Number, Numbers, Operator, Path, Work};

use crate::parse;

fn numbers(node: &json::Node) -> Vec<Number> {
    let all = Path::parse("$..*").unwrap();
    let found = all.select(node.view(), &mut Work::within(usize::MAX));
    found.unwrap().iter().filter_map(|it| it.number()).collect()
}

#[test]
fn any_double_and_any_integer_survives_text_and_cbor() {
    let mut rng = Rng::new(81);
    let mut written = [
        f64::MAX,
        f64::MIN,
        f64::MIN_POSITIVE,
        5e-324,
        98.66999999999999,
    ]
    .map(Number::Float)
    .to_vec();
    written.extend((0..20_000).map(|_| match (rng.below(4), rng.draw()) {
        (0, bits) => Number::Integer(bits.cast_signed() >> rng.below(64)),
        (1, bits) => Number::Large(bits | 1 << 63),
        (2, bits) if f64::from_bits(bits).is_finite() => Number::Float(f64::from_bits(bits)),
        (_, bits) => Number::Float((bits >> 11) as f64 / 1e13),
    }));
    // Strings, names and literals between the numbers have their characters too.
    let parts = written.iter().map(|number| {
        let text = match (number, rng.below(3)) {
            (Number::Float(float), 0) => format!("{float:.16E}"),
            _ => number.with_text(str::to_owned),
        };
        let before = rng.pick(&["", " ", "true,", r#""-1\"2.5\\","#, r#"{"1e5" : null},"#]);
        format!("{before}{text}")
    });
    let node = parse(&format!("[{}]", Vec::from_iter(parts).join(",")));
    let mut binary = Vec::new();
    cbor::write(node.view(), &mut binary);
    let copies = [
        parse(&node.view().to_text()),
        cbor::read(&binary, usize::MAX).unwrap().node,
    ];
    for copy in copies.iter().chain([&node]) {
        assert_eq!(numbers(copy), written);
    }
}

#[test]
fn format_4_rounds_as_redis_does() {
    let read = |numbers| {
        text::read_with(numbers, "98.66999999999999", None, 99)
            .unwrap()
            .node
    };
    assert_eq!(read(Numbers::Rounded).view().to_text(), "98.67");
    assert_eq!(read(Numbers::Exact).view().to_text(), "98.66999999999999");
}

#[test]
fn integers_calculate_in_all_their_bits() {
    use Number::{Float, Integer, Large};
    use Operator::{Add, Multiply, Power};
    const HALF: u64 = 1 << 63;
    for (left, operator, right, result) in [
        (Large(HALF), Add, Integer(1), Ok(Large(HALF + 1))),
        (Large(HALF), Add, Integer(-1), Ok(Integer(i64::MAX))),
        (Integer(2), Add, Large(HALF + 1), Ok(Large(HALF + 3))),
        (Large(HALF), Multiply, Integer(-1), Ok(Integer(i64::MIN))),
        (Large(HALF + 1), Power, Integer(1), Ok(Large(HALF + 1))),
        (Large(HALF), Add, Float(0.5), Ok(Float(HALF as f64))),
        (Large(u64::MAX), Add, Integer(1), Err(Error::Overflow)),
        (
            Large(u64::MAX),
            Multiply,
            Large(u64::MAX),
            Err(Error::Overflow),
        ),
        (Integer(i64::MAX), Add, Integer(1), Err(Error::Overflow)),
    ] {
        assert_eq!(
            left.apply(operator, right, Numbers::Exact),
            result,
            "{left:?} {right:?}"
        );
    }
    assert_eq!(
        Large(HALF).apply(Add, Integer(1), Numbers::Rounded),
        Ok(Float(HALF as f64))
    );
}

#[test]
fn filters_tell_neighboring_integers_apart() {
    let root =
        parse("[9223372036854775807,9223372036854775808,9223372036854775809,9007199254740993]");
    let count = |filter: &str, numbers| {
        let mut work = Work::within(9999);
        work.numbers = numbers;
        let path = Path::parse(&format!("$[?(@{filter})]")).unwrap();
        path.select(root.view(), &mut work).unwrap().len()
    };
    for (filter, exact, rounded) in [
        ("==9223372036854775809", 1, 3),
        (">9223372036854775807", 2, 0),
        ("==9007199254740992.0", 0, 1),
    ] {
        let counts = [Numbers::Exact, Numbers::Rounded].map(|it| count(filter, it));
        assert_eq!(counts, [exact, rounded], "{filter}");
    }
}
