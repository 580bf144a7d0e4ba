//! Chinese text. Each character is a token, in its simplified form, and a word of a query is the phrase of its characters.
//!
//! Only queries are divided into words. So a word is found wherever it stands, also where the segmenter would divide the document differently.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;

use hanconv::RawDictionary;
use jieba_rs::Jieba;

static SEGMENTER: LazyLock<Jieba> = LazyLock::new(Jieba::new);

/// The usual simplified form of each traditional character, by OpenCC. It ignores the context, so documents and queries agree.
static SIMPLIFIED: LazyLock<BTreeMap<char, char>> = LazyLock::new(|| {
    let pairs = RawDictionary::TSCharacters.iter();
    let letters = |(from, to): (&str, &str)| from.chars().next().zip(to.chars().next());
    pairs.filter_map(letters).collect()
});

/// The text in simplified characters.
pub(crate) fn simplified(text: &[u8]) -> Vec<u8> {
    let mut simple = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        for letter in chunk.valid().chars() {
            let letter = SIMPLIFIED.get(&letter).unwrap_or(&letter);
            simple.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
        }
        simple.extend_from_slice(chunk.invalid());
    }
    simple
}

/// The ascending offsets at which the words of a [`simplified`] text begin.
pub(crate) fn word_starts(text: &[u8]) -> Vec<usize> {
    match str::from_utf8(text) {
        Ok(text) if text.chars().filter(|it| is_ideograph(*it)).count() > 2 => {
            let words = SEGMENTER.cut(text, true);
            words.iter().map(|word| word.byte_start).collect()
        }
        _ => vec![0],
    }
}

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
