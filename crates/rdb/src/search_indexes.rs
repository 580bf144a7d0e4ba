//! Decodes the record in which Redis's query engine saves its indexes, into the arguments of `FT.CREATE`.
//!
//! The record is a list of module fields, in which texts end with a zero byte:
//!
//! | part | fields |
//! | --- | --- |
//! | record | a count of indexes |
//! | index | name, flags, a count of attributes, rule, stop words and synonyms if flagged, TTL, a count of aliases |
//! | attribute | name, optional identifier, type, flags, position among the sortable ones, parameters of the type |
//! | rule | key type, a count of prefixes, four optional texts, score, language, and `INDEXALL` |
//!
//! | version | written by | change |
//! | --- | --- | --- |
//! | 23 | search 2.8.4 to 2.10 | |
//! | 24 | Redis 8.0 | `INDEXALL` |
//! | 25 | Redis 8.2 and 8.4 | vectors gain `EPSILON` and SVS, and lose their capacities |
//! | 26 | Redis 8.6 and 8.8 | none, except for indexes on disk, which are not decoded |
//! | 27 | Redis 8.10 | HNSW gains a flag for indexes on disk |
//!
//! Options that Piccolo lacks become arguments too, so that the target refuses them by name. Nothing marks the end of an index,
//! so a record that does not fit this layout yields no index at all.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::auxiliary::Definitions;
use crate::{Corrupt, Field, Reader};

/// The most bytes of a record. Its decompressed strings have the same limit, and so have the index names of its aliases.
pub(crate) const RECORD_BYTES_MAX: usize = 4 << 20;
const TOO_LARGE: Corrupt = Corrupt("the record exceeds 4 MiB");
const MALFORMED: Corrupt = Corrupt("module data is malformed");
const VERSIONS: RangeInclusive<u16> = 23..=27;

const SYNONYMS: &str = "synonyms of search indexes";
const SVS: &str = "search indexes with SVS-VAMANA";
const UNKNOWN: &str = "search indexes with an unknown option";

/// The flags of an index that an option clears, and those that one sets.
const CLEARED: [(u64, &str); 4] = [
    (0x10, "NOFREQS"),
    (0x2, "NOFIELDS"),
    (0x1, "NOOFFSETS"),
    (0x40, "NOHL"),
];
const SET: [(u64, &str); 3] = [
    (0x80, "MAXTEXTFIELDS"),
    (0x800, "ASYNC"),
    (0x1000, "SKIPINITIALSCAN"),
];
const HAS_STOP_WORDS: u64 = 0x8;
const HAS_SYNONYMS: u64 = 0x100;
const IS_TEMPORARY: u64 = 0x200;
/// The flags of an index that follow from its attributes.
const DERIVED: u64 = 0xf_c424;

/// The flags of an attribute, in the order that `FT.CREATE` accepts. All matchers of `PHONETIC` are the same.
const ATTRIBUTE_FLAGS: [(u64, &str); 8] = [
    (0x2, "NOSTEM"),
    (0x8, "PHONETIC dm:en"),
    (0x40, "WITHSUFFIXTRIE"),
    (0x100, "INDEXEMPTY"),
    (0x200, "INDEXMISSING"),
    (0x1, "SORTABLE"),
    (0x20, "UNF"),
    (0x4, "NOINDEX"),
];
/// The flag of an attribute that follows from its JSON path.
const IS_UNORDERED: u64 = 0x80;
/// The flags that every tag has.
const TAG_DEFAULTS: u64 = 0x6;

// Names in the order of their numbers.
const ELEMENTS: &str = "FLOAT32 FLOAT64 BFLOAT16 FLOAT16 INT8 UINT8";
const METRICS: &str = "L2 IP COSINE";
const COORDINATES: &str = "FLAT SPHERICAL";
const LANGUAGES: &str = "english arabic basque catalan chinese danish dutch finnish french german greek hindi hungarian \
    italian indonesian irish lithuanian nepali norwegian portuguese romanian russian spanish swedish tamil turkish armenian \
    serbian yiddish tagalog malay";

/// The search indexes of a file.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SearchIndexes {
    /// An alias may name an index that is only in `omitted`.
    pub definitions: Definitions,
    /// By name of an index, a description of what `definitions` lacks: a part of that index, or all of it.
    pub omitted: BTreeMap<Vec<u8>, &'static str>,
    /// Why a whole record was not decoded.
    pub failure: Option<String>,
}

impl SearchIndexes {
    /// `body` is `None` if it exceeds [`RECORD_BYTES_MAX`].
    pub(crate) fn decode(version: u16, body: Option<&[u8]>) -> SearchIndexes {
        let decoded = match body {
            _ if !VERSIONS.contains(&version) => Err(Corrupt("the version is not supported")),
            Some(body) => Decoder::new(version, body).record(),
            None => Err(TOO_LARGE),
        };
        decoded.unwrap_or_else(|reason| SearchIndexes {
            failure: Some(format!("encoding version {version}: {reason}")),
            ..SearchIndexes::default()
        })
    }

    /// Adds those of another record.
    pub fn join(&mut self, other: SearchIndexes) {
        self.definitions.indexes.extend(other.definitions.indexes);
        self.definitions.aliases.extend(other.definitions.aliases);
        self.omitted.extend(other.omitted);
        self.failure = self.failure.take().or(other.failure);
    }
}

struct Decoder<'b> {
    reader: Reader<'b>,
    version: u16,
    /// The arguments of the current index so far.
    args: Vec<Vec<u8>>,
    /// Why no arguments can express the current index.
    refusal: Option<&'static str>,
}

impl<'b> Decoder<'b> {
    fn new(version: u16, body: &'b [u8]) -> Decoder<'b> {
        Decoder {
            reader: Reader::within(body, RECORD_BYTES_MAX),
            version,
            args: Vec::new(),
            refusal: None,
        }
    }

    fn record(mut self) -> Result<SearchIndexes, Corrupt> {
        let (mut found, mut bytes_left) = (SearchIndexes::default(), RECORD_BYTES_MAX);
        for _ in 0..self.integer()? {
            let name = self.text()?;
            let has_synonyms = self.index()?;
            for _ in 0..self.integer()? {
                bytes_left = bytes_left.checked_sub(name.len()).ok_or(TOO_LARGE)?;
                found.definitions.aliases.insert(self.text()?, name.clone());
            }
            let (args, refusal) = (std::mem::take(&mut self.args), self.refusal.take());
            if let Some(reason) = refusal.or(has_synonyms.then_some(SYNONYMS)) {
                found.omitted.insert(name.clone(), reason);
            }
            if refusal.is_none() {
                found.definitions.indexes.insert(name, args);
            }
        }
        self.reader.field(Field::End)?;
        Ok(found)
    }

    /// Reads what stands between the name and the aliases. Returns whether there are synonyms.
    fn index(&mut self) -> Result<bool, Corrupt> {
        let flags = self.integer()?;
        self.push("SCHEMA");
        for _ in 0..self.integer()? {
            self.attribute()?;
        }
        let schema = std::mem::take(&mut self.args);
        self.rule()?;
        let inverted = CLEARED.iter().fold(flags, |flags, it| flags ^ it.0);
        let handled = DERIVED | HAS_STOP_WORDS | HAS_SYNONYMS | IS_TEMPORARY;
        self.push_flags(inverted & !handled, &[&CLEARED[..], &SET].concat());
        if flags & HAS_STOP_WORDS != 0 {
            self.list("STOPWORDS", Decoder::string)?;
        }
        let mut has_synonyms = false;
        if flags & HAS_SYNONYMS != 0 {
            for _ in 0..self.integer()? {
                has_synonyms = true;
                self.text()?;
                (0..self.integer()?).try_for_each(|_| self.text().map(drop))?;
            }
        }
        let ttl_ms = self.integer()?;
        if flags & IS_TEMPORARY != 0 {
            self.push(&format!("TEMPORARY {}", ttl_ms / 1000));
        }
        self.args.extend(schema);
        Ok(has_synonyms)
    }

    fn rule(&mut self) -> Result<(), Corrupt> {
        let key_type = self.text()?;
        self.args.extend([b"ON".into(), key_type]);
        self.list("PREFIX", Decoder::text)?;
        for option in ["FILTER", "LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"] {
            if let Some(text) = self.optional_text()? {
                self.args.extend([option.into(), text]);
            }
        }
        let (score, language) = (self.double()?, self.choice(LANGUAGES)?);
        self.push(&format!("SCORE {score} LANGUAGE {language}"));
        if self.version >= 24 && self.integer()? != 0 {
            self.push("INDEXALL ENABLE");
        }
        Ok(())
    }

    fn attribute(&mut self) -> Result<(), Corrupt> {
        let name = self.text()?;
        let identifier = self.optional_text()?.unwrap_or_else(|| name.clone());
        self.args.extend([identifier, b"AS".into(), name]);
        let [kind, flags, _sort_position] = self.integers()?;
        match kind {
            0x1 => {
                let (_id, weight) = (self.integer()?, self.double()?);
                self.push(&format!("TEXT WEIGHT {weight}"));
            }
            0x2 => self.push("NUMERIC"),
            0x4 => self.push("GEO"),
            0x8 => {
                let (flags, separator) = (self.integer()?, self.string()?);
                self.push("TAG");
                if separator != [0] {
                    self.args.extend([b"SEPARATOR".into(), separator]);
                }
                self.push_flags(flags ^ TAG_DEFAULTS, &[(0x1, "CASESENSITIVE")]);
            }
            0x10 => self.vector()?,
            0x20 => {
                let coordinates = self.choice(COORDINATES)?;
                self.push(&format!("GEOSHAPE {coordinates}"));
            }
            _ => return Err(Corrupt("an attribute has an unknown type")),
        }
        self.push_flags(flags & !IS_UNORDERED, &ATTRIBUTE_FLAGS);
        Ok(())
    }

    /// Capacities are left out: they change no result, and Redis has dropped them.
    fn vector(&mut self) -> Result<(), Corrupt> {
        const FLAT: u64 = 0;
        const HNSW: u64 = 1;
        const TIERED: u64 = 2;
        const VAMANA: u64 = 3;
        let [_size_bytes, mut algorithm] = self.integers()?;
        if algorithm == TIERED {
            [algorithm, _] = self.integers()?;
        }
        let (element, dimensions) = (self.choice(ELEMENTS)?, self.integer()?);
        let (metric, _is_multi_value) = (self.choice(METRICS)?, self.integer()?);
        let mut options = format!("TYPE {element} DIM {dimensions} DISTANCE_METRIC {metric}");
        let has_capacities = self.version < 25;
        let algorithm = match algorithm {
            FLAT => {
                if has_capacities {
                    self.integers::<2>()?;
                }
                "FLAT"
            }
            HNSW => {
                if has_capacities {
                    self.integer()?;
                }
                let [links, construction, runtime] = self.integers()?;
                options +=
                    &format!(" M {links} EF_CONSTRUCTION {construction} EF_RUNTIME {runtime}");
                if !has_capacities {
                    options += &format!(" EPSILON {}", self.double()?);
                }
                if self.version >= 27 {
                    self.integer()?;
                }
                "HNSW"
            }
            VAMANA => {
                self.refusal = Some(SVS);
                self.integers::<5>()?;
                return self.double().map(drop);
            }
            _ => return Err(Corrupt("a vector has an unknown algorithm")),
        };
        let count = options.split(' ').count();
        self.push(&format!("VECTOR {algorithm} {count} {options}"));
        Ok(())
    }

    /// Adds arguments that are separated by spaces, and so must not hold strings of the input.
    fn push(&mut self, words: &str) {
        self.args.extend(words.split(' ').map(Vec::from));
    }

    /// Adds the options of these flags, and refuses the index if one is not in the table.
    fn push_flags(&mut self, mut flags: u64, table: &[(u64, &str)]) {
        for (flag, words) in table {
            if flags & flag != 0 {
                self.push(words);
            }
            flags &= !flag;
        }
        if flags != 0 {
            self.refusal = Some(UNKNOWN);
        }
    }

    /// Adds an option with a count and that many items.
    fn list(
        &mut self,
        option: &str,
        item: fn(&mut Self) -> Result<Vec<u8>, Corrupt>,
    ) -> Result<(), Corrupt> {
        let count = self.integer()?;
        self.push(&format!("{option} {count}"));
        for _ in 0..count {
            let item = item(self)?;
            self.args.push(item);
        }
        Ok(())
    }

    /// Reads the number of one of these names. Another number refuses the index.
    fn choice(&mut self, names: &'static str) -> Result<&'static str, Corrupt> {
        let number = usize::try_from(self.integer()?).ok();
        let name = number.and_then(|it| names.split(' ').nth(it));
        if name.is_none() {
            self.refusal = Some(UNKNOWN);
        }
        Ok(name.unwrap_or_default())
    }

    fn integer(&mut self) -> Result<u64, Corrupt> {
        self.reader.field(Field::Integer)?.length()
    }

    fn integers<const N: usize>(&mut self) -> Result<[u64; N], Corrupt> {
        let mut integers = [0; N];
        for integer in &mut integers {
            *integer = self.integer()?;
        }
        Ok(integers)
    }

    fn double(&mut self) -> Result<f64, Corrupt> {
        self.reader.field(Field::Double)?.double()
    }

    fn string(&mut self) -> Result<Vec<u8>, Corrupt> {
        Ok(self.reader.field(Field::String)?.string()?.into_owned())
    }

    fn text(&mut self) -> Result<Vec<u8>, Corrupt> {
        let mut text = self.string()?;
        text.pop_if(|last| *last == 0).ok_or(MALFORMED)?;
        Ok(text)
    }

    fn optional_text(&mut self) -> Result<Option<Vec<u8>>, Corrupt> {
        (self.integer()? != 0).then(|| self.text()).transpose()
    }
}
