//! Chinese text without a dictionary: each character is a token, and a word of a query is the phrase of its characters.
//!
//! So a word is found wherever it stands, also where a dictionary would divide the text differently.

use std::ops::Range;

fn is_ideograph(letter: char) -> bool {
    matches!(letter, '\u{3005}'..='\u{3007}' | '\u{3400}'..='\u{9fff}' | '\u{f900}'..='\u{faff}' | '\u{20000}'..='\u{3ffff}')
}

/// The middle dot, general and CJK punctuation, and the full-width forms of ASCII punctuation.
fn is_punctuation(letter: char) -> bool {
    matches!(letter, '\u{b7}' | '\u{2000}'..='\u{206f}' | '\u{3000}'..='\u{303f}' | '\u{fe30}'..='\u{fe4f}')
        || matches!(letter, '\u{ff01}'..='\u{ff65}') && !letter.is_alphanumeric()
}

/// Visits each ideograph, and each run of other bytes between ideographs and Chinese punctuation.
pub(crate) fn split(text: &[u8], visit: &mut dyn FnMut(Range<usize>)) {
    let (mut start, mut offset) = (0, 0);
    for chunk in text.utf8_chunks() {
        let letters = chunk.valid().char_indices();
        for (at, letter) in letters.filter(|it| is_ideograph(it.1) || is_punctuation(it.1)) {
            let span = offset + at..offset + at + letter.len_utf8();
            if start < span.start {
                visit(start..span.start);
            }
            start = span.end;
            if is_ideograph(letter) {
                visit(span);
            }
        }
        offset += chunk.valid().len() + chunk.invalid().len();
    }
    if start < text.len() {
        visit(start..text.len());
    }
}
