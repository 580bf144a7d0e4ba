//! Whatever bytes a script hands to the libraries: they are taken or refused, within the limits, and nothing panics.

use proptest::prelude::*;
use script::Interpreter;

/// Bytes that mean something to one of them, more often than chance would have it.
fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let part = prop_oneof![
        any::<u8>().prop_map(|byte| vec![byte]),
        prop::sample::select(vec![
            "{\"a\":",
            "[",
            "]",
            "}",
            "1e5",
            ",",
            "null",
            "\"\\ud83d\\ude00\"",
            "-0x1f",
            "nan",
            "true",
            "\\u12",
            "\u{91}",
            "%d",
            "%b()",
            "%f[a]",
            "(a*)",
            ".-",
            "[^%w]",
            "$",
            "^",
            "%1",
            "+",
            "?",
            ">",
            "!8",
            "i7",
            "c0",
            "s",
            "I32",
            "%5.2f",
            "%q",
            "local a = ",
            "function() ",
            " end ",
            "return ",
            "a.b:c()",
            "for i = 1, 3 do ",
            "'x' .. 2",
            "{1, x = 2}",
        ])
        .prop_map(|text| text.as_bytes().to_vec()),
        prop::sample::select(vec![
            0x80, 0x91, 0x92, 0xc0, 0xca, 0xcb, 0xcf, 0xd3, 0xd9, 0xdb, 0xdc, 0xdd, 0xde, 0xdf
        ])
        .prop_map(|mark: u8| vec![mark, 0, 0, 0, 1]),
    ];
    prop::collection::vec(part, 0..24).prop_map(|parts| parts.concat())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    #[test]
    fn any_bytes_are_taken_or_refused(one in bytes(), other in bytes()) {
        let mut interpreter = Interpreter::new();
        for text in crate::feed::SCRIPTS {
            crate::feed::check_libraries(&mut interpreter, text, [&one, &other]);
        }
    }

    #[test]
    fn any_text_is_a_script_or_none(text in bytes()) {
        crate::feed::check_source(&mut Interpreter::new(), &text);
    }
}
