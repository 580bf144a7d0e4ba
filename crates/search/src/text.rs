//! How text becomes terms: tokens, lower case, stop words and stems.

use std::ops::Range;

/// A language that has a stemmer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Language(u8);

impl Language {
    /// By its English name in any case. The default is English.
    pub fn by_name(name: &[u8]) -> Option<Language> {
        todo!()
    }

    /// In lower case.
    pub fn name(self) -> &'static str {
        todo!()
    }

    /// The stem of a term in lower case, which may be the term itself.
    pub fn stem(self, term: &[u8]) -> Vec<u8> {
        todo!()
    }
}

/// The words that are neither indexed nor searched for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StopWords(pub Option<Vec<Vec<u8>>>);

impl StopWords {
    /// Whether a term in lower case is one. `None` stands for the default list.
    pub fn contains(&self, term: &[u8]) -> bool {
        todo!()
    }
}

/// Unicode lower case. Bytes that are not UTF-8 stay.
pub fn lower_case(text: &[u8]) -> Vec<u8> {
    todo!()
}

/// Whether a byte that is not escaped ends a token.
pub fn is_separator(byte: u8) -> bool {
    todo!()
}

/// Visits each token: its term, in lower case and without escapes, and where it stands. Stop words are among them.
pub fn tokenize(text: &[u8], visit: &mut dyn FnMut(&[u8], Range<usize>)) {
    todo!()
}
