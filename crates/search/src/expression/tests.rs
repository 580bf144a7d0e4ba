use super::*;

fn show(value: &Value) -> String {
    match value {
        Value::Null => "null".into(),
        Value::List(items) => format!("{:?}", items.iter().map(show).collect::<Vec<_>>()),
        _ => String::from_utf8_lossy(&value.to_text().unwrap()).into(),
    }
}

/// The value or the error, with `@n` as 2, `@t` as "bar" and `@big` as 3 MiB.
fn result(text: &str) -> String {
    let evaluate = |expression: Expression| {
        let values: Vec<_> = (expression.properties().iter())
            .map(|name| match name.as_slice() {
                b"n" => Some(Value::Number(2.0)),
                b"t" => Some(Value::Text(b"bar".to_vec())),
                b"big" => Some(Value::Text(vec![b'a'; 3 << 20])),
                _ => None,
            })
            .collect();
        expression.evaluate(&|at| values[at].as_ref(), &mut Work::within(ROW_STEPS_MAX))
    };
    let value = Expression::parse(text.as_bytes()).and_then(evaluate);
    value.map_or_else(|error| error.to_string(), |value| show(&value))
}

/// Each line is `expression -> result`.
fn check(lines: &str) {
    for line in lines.trim().lines() {
        let (text, expected) = line.trim().split_once(" ->").unwrap();
        assert_eq!(result(text), expected.trim(), "{text}");
    }
}

#[test]
fn operators_have_their_precedence() {
    check(
        "1-2-3 -> -4
        1 + 2*3^2 - 8/2/2 -> 17
        2^3^2 -> 512
        2^-1*4 -> 2
        -@n^2 -> 4
        (2 - @n)/2 + .5e+1 -> 5
        -7.5 % 2 -> -1.5
        1/0 == inf -> 1
        1 || 0 && 0 -> 1
        !1 == 2 -> 1
        !0 && 0 -> 0
        3 > 2 == 1 && 2 <= 2 != 0 -> 1",
    );
}

#[test]
fn operands_are_converted_or_refused() {
    check(
        "'2' < 10 -> 1
        '2' < '10' -> 0
        '2' + 1 -> 3
        @t == 1 -> 0
        @t != 1 -> 1
        @t < 1 -> Could not convert value to a number: 'bar'
        NULL < -inf && NULL == NULL -> 1
        0/0 == 0/0 || 0/0 >= 0 -> 0
        '' || split('') || NULL -> 0
        @x -> Could not find the value for a parameter name, consider using EXISTS if applicable for x
        exists(@x) && @x > 1 -> 0
        exists(@n) || @x -> 1
        case(exists(@x), @x, @t) -> bar",
    );
}

#[test]
fn text_and_number_functions() {
    check(
        r#"'a\'b\n' -> a'b\n
        UPPER("é") -> É
        lower(1) -> null
        strlen("é") -> 2
        strlen(1) -> Invalid type for an argument of a function: expected a string
        startswith(@t, "ba") -> 1
        contains("aaaa", "aa") + contains("abc", "") -> 7
        substr("hello", 1, 2) -> el
        substr("hello", -4, -1) -> ell
        substr("hello", inf, -inf) ->
        format("%s-%s %s%%", 1.5, @t, NULL) -> 1.5-bar (null)%
        format("%s") -> Not enough arguments for format
        split("a, b,,c ") -> ["a", "b", "c"]
        split("xa;b:x", ";:", "x") -> ["a", "b"]
        to_number("1e3") + strlen(to_str(1.5)) -> 1003
        floor(1.5) + ceil(1.2) + log2(8) + exp(0) + log(1) + sqrt(abs("-9")) -> 10
        abs(@t) -> nan
        geodistance("1,1", "2 2") -> 157269.79
        geodistance("1,1", 2, 2) + geodistance(1, 1, "2, 2") - geodistance(1, 1, 2, 2) -> 157269.79
        geodistance("x", "2,2") -> Invalid geo string 'x'"#,
    );
}

#[test]
fn time_functions() {
    check(
        "timefmt(1700000000) -> 2023-11-14T22:13:20Z
        timefmt(-1, '%a %j %c') -> Wed 365 Wed Dec 31 23:59:59 1969
        timefmt(1e300) -> null
        timefmt(0, '%') -> null
        parsetime('2023-11-14T01:02:03Z', '%FT%TZ') -> 1699923723
        parsetime('2023-11 and more', '%Y-%m') -> 1698796800
        parsetime('2023-02-30', '%F') -> null
        minute(1700000001.5) -> 1699999980
        hour(1700000000) -> 1699999200
        day(1700000000) -> 1699920000
        month(1700000000) -> 1698796800
        format('%s %s', dayofweek(1700000000), dayofmonth(1700000000)) -> 2 14
        format('%s %s', dayofyear(1700000000), monthofyear(1700000000)) -> 317 10
        year(1700000000) -> 2023
        year(-1) -> null",
    );
}

#[test]
fn invalid_texts_are_refused() {
    check(
        "1 + -> Syntax error at offset 3 near ''
        (1 2) -> Syntax error at offset 3 near '2)'
        1x -> Syntax error at offset 0 near '1x'
        'a -> Syntax error at offset 2 near ''
        abs(1,) -> Syntax error at offset 6 near ')'
        bar -> Unknown symbol 'bar'
        matched() -> Unknown or unsupported function name 'matched'
        matched_terms(1, 2) -> Invalid number of arguments for function 'matched_terms'
        abs(1, 2) -> Invalid number of arguments for function 'abs'",
    );
}

#[test]
fn properties_come_once_and_null_is_missing() {
    let expression = Expression::parse(br"exists(@$.a[*].b)||@x\-y-@__key*@x\-y").unwrap();
    assert_eq!(
        expression.properties(),
        [&b"$.a[*].b"[..], b"x-y", b"__key"]
    );
    assert_eq!(expression.holds(&|_| &Value::Number(0.0)), Ok(true));
    assert_eq!(expression.holds(&|_| &Value::Null), Ok(false));
}

#[test]
fn sizes_have_limits_and_chains_do_not_nest() {
    let nested = |depth| result(&format!("{}1{}", "abs(".repeat(depth), ")".repeat(depth)));
    assert_eq!(nested(DEPTH_MAX), "1");
    let too_deep = "An expression may be nested at most 128 deep";
    assert_eq!(nested(DEPTH_MAX + 1), too_deep);
    for unit in ["(", "!", "-", "2^"] {
        assert_eq!(result(&unit.repeat(10_000)), too_deep);
    }
    assert_eq!(
        result(&("(@t == 'a' && @n < 1) || ".repeat(2000) + "1")),
        "1"
    );
    assert_eq!(
        result(&" ".repeat(TEXT_BYTES_MAX + 1)),
        "An expression may have at most 262144 bytes"
    );
    let many: String = (0..=PROPERTIES_MAX).map(|at| format!("@p{at}+")).collect();
    assert_eq!(
        result(&many),
        "An expression may read at most 1024 properties"
    );
    assert_eq!(
        result("format('%s%s', @big, @big)"),
        "The result of a function may take at most 4194304 bytes"
    );
    assert_eq!(
        result("timefmt(0, @big)"),
        "A time format may have at most 1024 bytes"
    );
    assert_eq!(
        result("contains(@big, substr(@big, 0, 1e6))"),
        Error::OutOfWork.to_string()
    );
}
