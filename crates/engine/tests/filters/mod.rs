//! The filters of `VSIM`, on any bytes.
//!
//! Shared by the tests and by the fuzz target `vector_filter`.

use extension_types::vector_set::filter::{Filter, Refusal, Work};

/// Compiles the first line, and tests the rest as an attribute. Returns whether that line is an expression.
///
/// # Panics
/// If an error is outside the expression, or both the expression and its negation match.
pub(crate) fn check(input: &[u8]) -> bool {
    let end = input.iter().position(|&it| it == b'\n');
    let (text, attribute) = input.split_at(end.unwrap_or(input.len()));
    let filter = match Filter::parse(text) {
        Ok(filter) => filter,
        Err(refusal) => {
            assert!(!matches!(refusal, Refusal::Syntax(at) if at > 0 && at >= text.len()));
            return false;
        }
    };
    let is_match = filter.matches(attribute, &mut Work::within(1 << 32));
    match Filter::parse(&[b"not (", text, b" )"].concat()) {
        Ok(negation) => {
            assert!(!(is_match && negation.matches(attribute, &mut Work::within(1 << 32))));
        }
        Err(refusal) => assert_eq!(refusal, Refusal::TooLarge),
    }
    true
}
