//! How text becomes terms: tokens, lower case, stop words and stems.

pub(crate) mod chinese;
pub(crate) mod metaphone;

use std::ops::Range;

use snowball_stemmers_rs::{Algorithm, Stemmer};

/// The longest term that is stemmed. A longer one is its own stem.
pub const STEMMED_BYTES_MAX: usize = 128;

/// Those of Redis. The default comes first.
const LANGUAGES: [(&str, Option<Algorithm>); 29] = [
    ("english", Some(Algorithm::English)),
    ("arabic", Some(Algorithm::Arabic)),
    ("armenian", Some(Algorithm::Armenian)),
    ("basque", Some(Algorithm::Basque)),
    ("catalan", Some(Algorithm::Catalan)),
    ("chinese", None),
    ("danish", Some(Algorithm::Danish)),
    ("dutch", Some(Algorithm::DutchPorter)),
    ("finnish", Some(Algorithm::Finnish)),
    ("french", Some(Algorithm::French)),
    ("german", Some(Algorithm::German)),
    ("greek", Some(Algorithm::Greek)),
    ("hindi", Some(Algorithm::Hindi)),
    ("hungarian", Some(Algorithm::Hungarian)),
    ("indonesian", Some(Algorithm::Indonesian)),
    ("irish", Some(Algorithm::Irish)),
    ("italian", Some(Algorithm::Italian)),
    ("lithuanian", Some(Algorithm::Lithuanian)),
    ("nepali", Some(Algorithm::Nepali)),
    ("norwegian", Some(Algorithm::Norwegian)),
    ("portuguese", Some(Algorithm::Portuguese)),
    ("romanian", Some(Algorithm::Romanian)),
    ("russian", Some(Algorithm::Russian)),
    ("serbian", Some(Algorithm::Serbian)),
    ("spanish", Some(Algorithm::Spanish)),
    ("swedish", Some(Algorithm::Swedish)),
    ("tamil", Some(Algorithm::Tamil)),
    ("turkish", Some(Algorithm::Turkish)),
    ("yiddish", Some(Algorithm::Yiddish)),
];

const DEFAULT_STOP_WORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

/// The language of a document or a query.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Language(u8);

impl Language {
    /// By its English name in any case. The default is English.
    pub fn by_name(name: &[u8]) -> Option<Language> {
        (0..LANGUAGES.len() as u8)
            .map(Language)
            .find(|it| name.eq_ignore_ascii_case(it.name().as_bytes()))
    }

    /// In lower case.
    pub fn name(self) -> &'static str {
        LANGUAGES[usize::from(self.0)].0
    }

    /// Whether its words have no spaces between them.
    pub(crate) fn is_chinese(self) -> bool {
        self.name() == "chinese"
    }

    /// Visits each token: its term, in lower case and without escapes, and where it stands. Stop words are among them.
    ///
    /// Terms have no control characters, except for an escaped tab, and are never empty.
    pub fn tokenize(self, text: &[u8], visit: &mut dyn FnMut(&[u8], Range<usize>)) {
        if !self.is_chinese() {
            return tokenize(text, visit);
        }
        chinese::split(text, &mut |piece| {
            let start = piece.start;
            tokenize(&text[piece], &mut |term, span| {
                visit(
                    &chinese::simplified(term),
                    start + span.start..start + span.end,
                );
            });
        });
    }

    /// The stem of a term in lower case, which may be the term itself.
    pub fn stem(self, term: &[u8]) -> Vec<u8> {
        let stemmer = LANGUAGES[usize::from(self.0)].1.map(Stemmer::create);
        str::from_utf8(term)
            .ok()
            .filter(|word| word.len() <= STEMMED_BYTES_MAX)
            .and_then(|word| Some(stemmer?.stem(word)))
            .filter(|stem| !stem.is_empty())
            .map_or_else(|| term.to_vec(), |stem| stem.into_owned().into_bytes())
    }

    /// False only if that is not the stem of the term. It is far cheaper than [`Language::stem`].
    pub(crate) fn may_have_stem(self, term: &[u8], stem: &[u8]) -> bool {
        // The English stemmer replaces an ending by at most two other letters, and drops a leading apostrophe. Others replace accents or
        // remove prefixes.
        let kept = stem.len().saturating_sub(2).max(1);
        let has_start = || term.first() == stem.first() && term.get(..kept) == stem.get(..kept);
        self != Language::default() || has_start() || term.starts_with(b"'")
    }
}

/// The words that are neither indexed nor searched for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StopWords {
    /// In lower case. `None` stands for the default list.
    pub listed: Option<Vec<Vec<u8>>>,
    /// The other forms that Chinese tokens have for them.
    simplified: Vec<Vec<u8>>,
}

impl StopWords {
    /// These in place of the default list.
    pub fn of(words: &[Vec<u8>]) -> StopWords {
        let listed = Vec::from_iter(words.iter().map(|it| lower_case(it)));
        let foreign = listed.iter().filter(|it| !it.is_ascii());
        let simplified =
            foreign.filter_map(|word| Some(chinese::simplified(word)).filter(|it| it != word));
        StopWords {
            simplified: simplified.collect(),
            listed: Some(listed),
        }
    }

    /// Whether a term in lower case is one.
    pub fn contains(&self, term: &[u8]) -> bool {
        match &self.listed {
            Some(words) => words
                .iter()
                .chain(&self.simplified)
                .any(|word| word == term),
            None => DEFAULT_STOP_WORDS.iter().any(|it| it.as_bytes() == term),
        }
    }
}

/// Unicode lower case. Bytes that are not UTF-8 stay.
pub fn lower_case(text: &[u8]) -> Vec<u8> {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let mut lower = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        // `str::to_lowercase` has a rule for a final sigma, by which a prefix would not match its word.
        for letter in chunk.valid().chars().flat_map(char::to_lowercase) {
            lower.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
        }
        lower.extend_from_slice(chunk.invalid());
    }
    lower
}

/// Whether a byte that is not escaped ends a token. Unlike in Redis, a line break does.
pub fn is_separator(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte.is_ascii_punctuation() && !matches!(byte, b'_' | b'\\')
}

/// Whether a byte stands for itself in a term.
static IS_PLAIN: [bool; 256] = {
    let (mut all, mut byte) = ([false; 256], 0);
    while byte < 128_u8 {
        all[byte as usize] = matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
        byte += 1;
    }
    all
};

/// [`Language::tokenize`] for words that separators delimit.
fn tokenize(text: &[u8], visit: &mut dyn FnMut(&[u8], Range<usize>)) {
    let (mut term, mut start) = (Vec::new(), 0);
    while start < text.len() {
        let plain = (text[start..].iter()).take_while(|byte| IS_PLAIN[usize::from(**byte)]);
        let mut end = start + plain.count();
        if text.get(end).is_some_and(|byte| !is_separator(*byte)) {
            end = rewrite_token(text, start, &mut term, visit);
        } else if end > start {
            visit(&text[start..end], start..end);
        }
        start = end + 1;
    }
}

/// Visits the token from `start` on, whose term differs from its text or is not ASCII. Returns the position of the separator after it.
fn rewrite_token(
    text: &[u8],
    start: usize,
    term: &mut Vec<u8>,
    visit: &mut dyn FnMut(&[u8], Range<usize>),
) -> usize {
    let (mut span, mut is_escaped, mut end) = (0..0, false, text.len());
    term.clear();
    for (&byte, at) in text[start..].iter().zip(start..) {
        if !is_escaped && byte == b'\\' {
            is_escaped = true;
            continue;
        }
        if !is_escaped && is_separator(byte) {
            end = at;
            break;
        }
        if byte == b'\t' || !byte.is_ascii_control() {
            if term.is_empty() {
                span.start = at - usize::from(is_escaped);
            }
            term.push(byte.to_ascii_lowercase());
            span.end = at + 1;
        }
        is_escaped = false;
    }
    if !term.is_ascii() {
        visit(&lower_case(term), span);
    } else if !term.is_empty() {
        visit(term, span);
    }
    end
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(text: &str) -> String {
        let mut found = Vec::new();
        tokenize(text.as_bytes(), &mut |term, span| {
            found.push(format!("{}@{span:?}", str::from_utf8(term).unwrap()));
        });
        found.join("|")
    }

    #[test]
    fn punctuation_separates_tokens_unless_it_is_escaped() {
        assert_eq!(
            tokens("The a_b,\tC-3"),
            "the@0..3|a_b@4..7|c@9..10|3@11..12"
        );
        assert_eq!(tokens(r"a\-b \ c\d"), "a-b@0..4| cd@5..10");
        assert_eq!(tokens(r"a\\ b\"), r"a\@0..3|b@4..5");
        assert_eq!(tokens(r" .. \"), "");
    }

    #[test]
    fn plain_tokens_are_those_that_rewriting_yields() {
        let mut rng = base::Rng::new(1);
        for _ in 0..5000 {
            let text =
                Vec::from_iter((0..rng.index(12)).map(|_| *rng.pick(b"aaz9_A  .\\\t\0\xc3\x84")));
            let (mut found, mut expected, mut start) = (Vec::new(), Vec::new(), 0);
            tokenize(&text, &mut |term, span| found.push((term.to_vec(), span)));
            while start < text.len() {
                let visit = &mut |term: &[u8], span| expected.push((term.to_vec(), span));
                start = 1 + rewrite_token(&text, start, &mut Vec::new(), visit);
            }
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn line_breaks_separate_tokens_and_other_control_characters_are_dropped() {
        assert_eq!(tokens("a\r\nb.\n c\0d\n"), "a@0..1|b@3..4|cd@7..10");
    }

    #[test]
    fn lower_case_covers_unicode_and_keeps_other_bytes() {
        assert_eq!(tokens("ÄRGER ΟΔΟΣ"), "ärger@0..6|οδοσ@7..15");
        assert_eq!(lower_case(b"A\xff\xc3\x84\xc3"), b"a\xff\xc3\xa4\xc3");
    }

    #[test]
    fn each_language_has_its_own_stems() {
        let stem = |name: &str, term: &[u8]| Language::by_name(name.as_bytes()).unwrap().stem(term);
        assert_eq!(Language::default().name(), "english");
        assert_eq!(stem("English", b"running"), b"run");
        assert_eq!(stem("GERMAN", "häuser".as_bytes()), b"haus");
        assert_eq!(stem("english", b"\xffrunning"), b"\xffrunning");
        let long = "running".repeat(20).into_bytes();
        assert_eq!(stem("english", &long), long);
        assert_eq!(stem("greek", "άνθρωποι".as_bytes()), "ανθρωπ".as_bytes());
        assert_eq!(stem("chinese", b"running"), b"running");
        assert_eq!(Language::by_name(b"klingon"), None);
    }

    #[test]
    fn no_stem_is_ruled_out() {
        let endings = "s es ies ied eed ed ing ying ingly ly y e al ational sses ' 's é \u{0} bility bilities ivity ization ation \
            ator ency ancy ably izer alism ality ousness fulness ogy ogist alize icate icity ical ative ement";
        let starts = "sk d l t new ä gent sing ear on id ug hop fil relat respons gener commun";
        let words = Vec::from_iter(endings.split(' ').chain(starts.split(' ')).chain([""]));
        for language in ["english", "german"].map(|it| Language::by_name(it.as_bytes()).unwrap()) {
            for (one, other) in words
                .iter()
                .flat_map(|one| words.iter().map(move |it| (one, it)))
            {
                let term = [*one, other].concat().into_bytes();
                assert!(
                    language.may_have_stem(&term, &language.stem(&term)),
                    "{one}{other}"
                );
            }
        }
        assert!(!Language::default().may_have_stem(b"running", b"fox"));
        assert!(!Language::default().may_have_stem(b"running", b"rocket"));
    }

    /// A panic would stop every replica that indexes the word. The Greek stemmer of Snowball 2.0 panics on some of these.
    #[test]
    fn words_that_consist_of_endings_have_stems() {
        let endings = [
            "ισα", "ιζα", "ισμο", "ακι", "αμε", "ανε", "ματα", "ω", "ş", "ies", "ها", "ость",
        ];
        for language in (0..LANGUAGES.len() as u8).map(Language) {
            for (one, other) in endings
                .iter()
                .flat_map(|one| endings.map(|other| (one, other)))
            {
                assert!(!language.stem([*one, other].concat().as_bytes()).is_empty());
            }
        }
    }

    #[test]
    fn chinese_has_a_token_for_each_character() {
        let (text, mut found) = ("我愛Redis-8，𠀀。a\\-b".as_bytes(), Vec::new());
        Language::by_name(b"chinese")
            .unwrap()
            .tokenize(text, &mut |term, span| {
                found.push(format!("{}@{span:?}", str::from_utf8(term).unwrap()));
            });
        assert_eq!(
            found.join("|"),
            "我@0..3|爱@3..6|redis@6..11|8@12..13|𠀀@16..20|a-b@23..27"
        );
    }

    #[test]
    fn a_list_of_stop_words_replaces_the_default() {
        let own = StopWords::of(&["Foo".into(), "們".into()]);
        assert!(own.contains("们".as_bytes()));
        let found = |words: &StopWords| [b"the", b"foo"].map(|it| words.contains(it));
        assert_eq!(found(&StopWords::default()), [true, false]);
        assert_eq!(found(&own), [false, true]);
    }
}
