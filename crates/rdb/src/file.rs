//! Dump files, entry by entry: what `SAVE` and `BGSAVE` of Redis write.
//!
//! | bytes | what |
//! | --- | --- |
//! | 9 | `REDIS` and the version in four digits, or `VALKEY` and three digits |
//! | | parts, each a byte that tells what it is, and its content |
//! | 1 | 255 |
//! | 8 | since version 5 the checksum of all before it, little-endian, or zeros |
//!
//! A part is an entry, which is the form of its value, its key and the value, or something that says more about those that
//! follow, such as their database or when the next one expires.
//!
//! Values are found, not read: what they hold is copied as it stands. The input is never read ahead, so after the
//! checksum it stands at the first byte that follows the file.

mod buffered;

use std::io::{self, ErrorKind, Read};

pub use self::buffered::{Buffered, BufferedEntry};
use crate::crc64;
use crate::dialect::{CANDIDATE_HASH_HEADER, Dialect};
use crate::foreign::{ARRAY, Foreign, MODULE_VALUE, letters, module_name};
use crate::form::Form;
use crate::reader::{COMPRESSED, NUMBER_8, NUMBER_16, NUMBER_32, Reader, WIDE_32, WIDE_64};
use crate::search_indexes::{RECORD_BYTES_MAX, SearchIndexes};
use crate::{Corrupt, Medium, Overflow, STRING_BYTES_MAX, TypeTag, auxiliary};

/// What is read at once at most, so that a length that lies takes no memory.
const PIECE_BYTES: u64 = 64 << 10;

/// A value up to this size is copied out of the buffer, which then need not grow again for the next one.
const COPIED_BYTES_MAX: usize = 4 << 10;

/// Once a value has an [`Overflow`], its nodes go there in batches of this size.
const BATCH_BYTES: usize = 1 << 20;

/// The module types under which Redis's query engine saves its indexes, and its dictionaries for spell checks.
const SEARCH_MODULE: &str = "ft_index0";
const SPELLING_MODULE: &str = "scdtype00";

/// Creates a temporary file, if that is possible.
type Create = fn() -> Option<Box<dyn Medium>>;

/// The oldest version whose files end with a checksum.
const WITH_CHECKSUM: u16 = 5;

// What a part is; others are forms of values.
/// Redis Enterprise writes these two, each with one length.
const ENTERPRISE_LRU: u8 = 107;
const ENTERPRISE_SLOT: u8 = 121;
/// In Valkey, a slot import in progress.
pub(crate) const KEY_METADATA: u8 = 243;
const SLOT: u8 = 244;
pub(crate) const FUNCTIONS: u8 = 245;
const MODULE: u8 = 247;
const IDLE: u8 = 248;
const FREQUENCY: u8 = 249;
pub(crate) const AUXILIARY: u8 = 250;
const SIZES: u8 = 251;
pub(crate) const EXPIRES_MILLIS: u8 = 252;
const EXPIRES_SECONDS: u8 = 253;
pub(crate) const DATABASE: u8 = 254;
pub(crate) const END: u8 = 255;

/// Why a file cannot be read on.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// It cannot be read.
    #[error("after {offset} bytes")]
    Read {
        /// How much of it was read before.
        offset: u64,
        /// What happened.
        source: io::Error,
    },
    /// It is no dump file, or a damaged one.
    #[error("after {offset} bytes: {reason}")]
    Corrupt {
        /// How much of it was read before.
        offset: u64,
        /// What is wrong.
        reason: Corrupt,
    },
    /// It has a part of a kind that is not known, so what follows that cannot be found.
    #[error("after {offset} bytes: unsupported RDB type {kind}")]
    Unknown {
        /// How much of it was read before.
        offset: u64,
        /// The byte that tells the kind.
        kind: u8,
    },
}

/// Something that a file holds.
#[derive(Debug)]
pub enum Part {
    /// A key with its value.
    Entry(Entry),
    /// The code of a library of functions.
    Functions(Vec<u8>),
    /// The module of that name keeps something beside the keys.
    Module(String),
    /// The indexes of Redis's query engine.
    SearchIndexes(SearchIndexes),
    /// KeyDB has expiry times for members of the preceding entry, whose database and key these are. Its value lacks them.
    MemberTtls(u64, Vec<u8>),
}

/// A key and its value.
#[derive(Debug)]
pub struct Entry {
    /// The number of its database.
    pub db: u64,
    /// The key.
    pub key: Vec<u8>,
    /// When it expires, in Unix milliseconds.
    pub expires_at: Option<u64>,
    /// The value, as it stands before the footer of a payload; or why there is none.
    pub value: Result<Vec<u8>, Foreign>,
    /// The nodes that the value lacks; see [`File::overflow_beyond`].
    pub overflow: Overflow,
    /// The length of the value, also if it was not kept.
    pub value_bytes: u64,
}

/// A dump file that is being read.
pub struct File<R> {
    input: R,
    /// How much was read, and the checksum of that.
    offset: u64,
    checksum: crc64::Running,
    has_checksum: bool,
    dialect: Dialect,
    db: u64,
    /// What was read since [`File::begin`].
    found: Vec<u8>,
    /// It was more than a string may have, and is not kept.
    is_too_long: bool,
    skips_values: bool,
    keeps_tag: fn(TypeTag) -> bool,
    needs_redis_8: bool,
    value_bytes_max: usize,
    overflows: Option<(usize, Create)>,
    /// Of the value that is being read.
    overflow: Overflow,
    /// The field [`auxiliary::ACTIVE_TIMES`] of the next entry.
    active_times: Option<Vec<u8>>,
    /// The key of the last entry, until [`Part::MemberTtls`] takes it.
    last_key: Option<Vec<u8>>,
}

impl<R: Read> File<R> {
    /// Reads the head of a file. The input is read in small pieces, so it should have a buffer.
    ///
    /// # Errors
    /// It cannot be read, or is no dump file.
    pub fn open(input: R) -> Result<File<R>, FileError> {
        let mut file = File::new(input);
        file.pass(9)?;
        let digits = file.found.strip_prefix(b"REDIS");
        let digits = digits.or_else(|| file.found.strip_prefix(b"VALKEY"));
        let version = digits.and_then(number_of);
        let version = version.ok_or_else(|| file.corrupt("not an RDB file"))?;
        file.has_checksum = version >= WITH_CHECKSUM;
        file.dialect = Dialect::of_version(version);
        Ok(file)
    }

    fn new(input: R) -> File<R> {
        File {
            input,
            offset: 0,
            checksum: crc64::Running::default(),
            has_checksum: true,
            dialect: Dialect::Shared,
            db: 0,
            found: Vec::new(),
            is_too_long: false,
            skips_values: false,
            keeps_tag: |_| true,
            needs_redis_8: false,
            value_bytes_max: STRING_BYTES_MAX,
            overflows: None,
            overflow: Overflow::default(),
            active_times: None,
            last_key: None,
        }
    }

    /// The input, which stands behind the last byte that was read.
    pub fn get_mut(&mut self) -> &mut R {
        &mut self.input
    }

    /// From now on values of any size are kept in memory: none is reported as [`Foreign::TooLong`].
    pub fn keep_long_values(&mut self) {
        self.value_bytes_max = usize::MAX;
    }

    /// From now on a list or stream of more than that size gets an [`Overflow`], if `create` returns a file.
    pub fn overflow_beyond(&mut self, bytes: usize, create: Create) {
        self.overflows = Some((bytes, create));
    }

    /// From now on values are checksummed but not kept in memory: each is reported as [`Foreign::TooLong`].
    pub fn skip_values(&mut self) {
        self.skips_values = true;
    }

    /// From now on tagged values of other types are not kept in memory, but reported as [`Foreign`].
    pub fn keep_only_tags(&mut self, keeps_tag: fn(TypeTag) -> bool) {
        self.keeps_tag = keeps_tag;
    }

    /// Whether a value so far has a type that only Redis 7.4 or later, or a module, knows.
    pub fn needs_redis_8(&self) -> bool {
        self.needs_redis_8
    }

    /// How many bytes were read.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The next part; none at the end, if the checksum fits.
    ///
    /// # Errors
    /// The file cannot be read on.
    pub fn next_part(&mut self) -> Result<Option<Part>, FileError> {
        self.next_part_with(|_, _| {})
    }

    /// As [`File::next_part`], and passes the name and value of each auxiliary field before that part to `auxiliary`.
    ///
    /// # Errors
    /// The file cannot be read on.
    pub fn next_part_with(
        &mut self,
        mut auxiliary: impl FnMut(&[u8], Vec<u8>),
    ) -> Result<Option<Part>, FileError> {
        let (mut expires_at, mut metadata) = (None, None);
        loop {
            self.begin();
            match self.byte()? {
                END => return self.finish().map(|()| None),
                DATABASE => self.db = self.length()?,
                EXPIRES_SECONDS => {
                    let seconds = u32::from_le_bytes(self.array()?);
                    expires_at = Some(u64::from(seconds) * 1000);
                }
                EXPIRES_MILLIS => expires_at = Some(u64::from_le_bytes(self.array()?)),
                SIZES => self.lengths(2)?,
                SLOT => self.lengths(3)?,
                AUXILIARY => {
                    let (name, value) = (self.read_string()?, self.read_string()?);
                    match &name[..] {
                        auxiliary::ACTIVE_TIMES => self.active_times = Some(value),
                        auxiliary::MEMBER_EXPIRY => {
                            if let Some(key) = self.last_key.take() {
                                return Ok(Some(Part::MemberTtls(self.db, key)));
                            }
                        }
                        _ => auxiliary(&name, value),
                    }
                }
                FREQUENCY => self.pass(1)?,
                IDLE | ENTERPRISE_LRU | ENTERPRISE_SLOT => self.lengths(1)?,
                KEY_METADATA if self.dialect == Dialect::Valkey => {
                    self.string()?;
                    self.each(|file| file.lengths(2))?;
                }
                KEY_METADATA => metadata = self.key_metadata()?,
                FUNCTIONS => return Ok(Some(Part::Functions(self.read_string()?))),
                MODULE => {
                    if let Some(part) = self.module_record()? {
                        return Ok(Some(part));
                    }
                }
                kind => {
                    let form = self.form(kind)?;
                    let key = self.read_string()?;
                    self.last_key.get_or_insert_default().clone_from(&key);
                    self.begin();
                    self.is_too_long = self.skips_values;
                    let start = self.offset;
                    let foreign = match form {
                        Some(form) => self.value(form).map(|()| None)?,
                        None => self.tagged_value(kind)?,
                    };
                    let value = match foreign.or(metadata) {
                        Some(foreign) => Err(foreign),
                        None if self.is_too_long => Err(Foreign::TooLong),
                        None => Ok(self.take_found()),
                    };
                    return Ok(Some(Part::Entry(Entry {
                        db: self.db,
                        key,
                        expires_at,
                        value,
                        overflow: std::mem::take(&mut self.overflow),
                        value_bytes: 1 + self.offset - start,
                    })));
                }
            }
        }
    }

    fn finish(&mut self) -> Result<(), FileError> {
        let checksum = self.checksum.value();
        if self.has_checksum {
            let told = u64::from_le_bytes(self.array()?);
            if told != 0 && told != checksum {
                return Err(self.corrupt("checksum mismatch: the file is damaged"));
            }
        }
        Ok(())
    }

    fn corrupt(&self, reason: &'static str) -> FileError {
        FileError::Corrupt {
            offset: self.offset,
            reason: Corrupt(reason),
        }
    }

    /// Forgets what was read.
    fn begin(&mut self) {
        self.found.clear();
        self.is_too_long = false;
    }

    /// What was read, with space for a footer, so that sealing does not move it.
    fn take_found(&mut self) -> Vec<u8> {
        if self.found.len() > COPIED_BYTES_MAX {
            self.found.reserve_exact(crate::FOOTER_BYTES);
            return std::mem::take(&mut self.found);
        }
        let mut value = Vec::with_capacity(self.found.len() + crate::FOOTER_BYTES);
        value.extend_from_slice(&self.found);
        value
    }

    /// Whether so many more bytes are to be kept.
    #[inline]
    fn keeps(&mut self, len: usize) -> bool {
        if self.found.len() + len > self.value_bytes_max {
            self.found = Vec::new();
            self.is_too_long = true;
        }
        !self.is_too_long
    }

    /// Reads bytes.
    fn pass(&mut self, len: u64) -> Result<(), FileError> {
        let mut left = len;
        while left > 0 {
            let piece = left.min(PIECE_BYTES) as usize;
            let start = if self.keeps(piece) {
                self.found.len()
            } else {
                0
            };
            // Sealing a value must not move it.
            self.found
                .reserve((start + piece + crate::FOOTER_BYTES).saturating_sub(self.found.len()));
            self.found.resize(start + piece, 0);
            fill(&mut self.input, &mut self.offset, &mut self.found[start..])?;
            self.checksum.push(&self.found[start..]);
            left -= piece as u64;
        }
        Ok(())
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], FileError> {
        let mut array = [0; N];
        fill(&mut self.input, &mut self.offset, &mut array)?;
        self.checksum.push(&array);
        if self.keeps(N) {
            self.found.extend_from_slice(&array);
        }
        Ok(array)
    }

    fn byte(&mut self) -> Result<u8, FileError> {
        self.array().map(|[byte]| byte)
    }

    fn length(&mut self) -> Result<u64, FileError> {
        let first = self.byte()?;
        self.length_after(first)
    }

    fn length_after(&mut self, first: u8) -> Result<u64, FileError> {
        Ok(match first {
            0..0x40 => first.into(),
            0x40..0x80 => u64::from(first & 0x3f) << 8 | u64::from(self.byte()?),
            WIDE_32 => u32::from_be_bytes(self.array()?).into(),
            WIDE_64 => u64::from_be_bytes(self.array()?),
            _ => return Err(self.corrupt("a length is malformed")),
        })
    }

    fn lengths(&mut self, count: usize) -> Result<(), FileError> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    fn string(&mut self) -> Result<(), FileError> {
        let len = match self.byte()? {
            NUMBER_8 => 1,
            NUMBER_16 => 2,
            NUMBER_32 => 4,
            COMPRESSED => {
                let len = self.length()?;
                self.length()?;
                len
            }
            first => self.length_after(first)?,
        };
        self.pass(len)
    }

    fn strings(&mut self, count: usize) -> Result<(), FileError> {
        (0..count).try_for_each(|_| self.string())
    }

    /// A string that is not copied but read.
    fn read_string(&mut self) -> Result<Vec<u8>, FileError> {
        self.begin();
        self.string()?;
        if self.is_too_long {
            return Err(self.corrupt("a string is too long"));
        }
        let string = Reader::new(&self.found).string();
        string
            .map(std::borrow::Cow::into_owned)
            .map_err(|Corrupt(reason)| self.corrupt(reason))
    }

    /// So many times what `pass` passes.
    fn each(
        &mut self,
        mut pass: impl FnMut(&mut Self) -> Result<(), FileError>,
    ) -> Result<(), FileError> {
        (0..self.length()?).try_for_each(|_| pass(self))
    }

    /// As [`File::each`] for the nodes of a list or stream.
    fn each_node(&mut self, pass: fn(&mut Self) -> Result<(), FileError>) -> Result<(), FileError> {
        let count = self.length()?;
        let (start, mut overflows) = (self.found.len(), self.overflows);
        for _ in 0..count {
            pass(self)?;
            let is_due =
                |(limit, _): &mut (usize, _)| !self.is_too_long && self.found.len() > *limit;
            let Some((limit, create)) = overflows.take_if(is_due) else {
                continue;
            };
            if self.overflow.is_empty() {
                let Some(file) = create() else { continue };
                self.overflow = Overflow::new(file);
            }
            let (pushed, offset) = (self.overflow.push(&self.found[start..]), self.offset);
            pushed.map_err(|source| FileError::Read { offset, source })?;
            self.found = self.found[..start].to_vec();
            overflows = Some((limit.min(BATCH_BYTES), create));
        }
        Ok(())
    }

    /// The type that was just read; none for a tagged one.
    fn form(&self, kind: u8) -> Result<Option<Form>, FileError> {
        let form = Form::of_number(kind).ok();
        if self.dialect.shares(kind) && (form.is_some() || matches!(kind, MODULE_VALUE | ARRAY)) {
            return Ok(form);
        }
        let offset = self.offset;
        Err(FileError::Unknown { offset, kind })
    }

    /// Reads a value, and puts its type before it.
    fn value(&mut self, form: Form) -> Result<(), FileError> {
        let active_times = self.active_times.take();
        self.needs_redis_8 |= form.needs_redis_8();
        if self.dialect.is_candidate_hash(form as u8) {
            self.found.extend_from_slice(&CANDIDATE_HASH_HEADER);
            return self.expiring_fields();
        }
        if let (Form::Stream2, Some(times)) = (form, active_times) {
            self.found.push(Form::Stream3 as u8);
            return self.stream(form, Some(&times));
        }
        self.found.push(form as u8);
        match form {
            Form::String
            | Form::HashZipmap
            | Form::ListZiplist
            | Form::SetIntset
            | Form::SortedSetZiplist
            | Form::HashZiplist
            | Form::HashListpack
            | Form::SortedSetListpack
            | Form::HashListpackCandidate
            | Form::SetListpack => self.string()?,
            Form::List | Form::ListQuicklist => self.each_node(File::string)?,
            Form::Set => self.each(File::string)?,
            Form::Hash => self.each(|file| file.strings(2))?,
            Form::SortedSet => self.each(|file| {
                file.string()?;
                match file.byte()? {
                    len @ 0..253 => file.pass(len.into()),
                    _ => Ok(()),
                }
            })?,
            Form::SortedSet2 => self.each(|file| {
                file.string()?;
                file.pass(8)
            })?,
            Form::ListQuicklist2 => self.each_node(|file| {
                file.length()?;
                file.string()
            })?,
            Form::HashValkey => self.each(|file| {
                file.strings(2)?;
                file.pass(8)
            })?,
            Form::HashExpiring => {
                self.pass(8)?;
                self.expiring_fields()?;
            }
            Form::HashListpackExpiring => {
                self.pass(8)?;
                self.string()?;
            }
            Form::Stream | Form::Stream2 | Form::Stream3 | Form::Stream4 | Form::Stream5 => {
                self.stream(form, None)?;
            }
        }
        Ok(())
    }

    fn expiring_fields(&mut self) -> Result<(), FileError> {
        self.each(|file| {
            file.length()?;
            file.strings(2)
        })
    }

    /// Reads a stream, and inserts the next 8 bytes of `active_times` after each consumer's seen time.
    fn stream(&mut self, form: Form, mut active_times: Option<&[u8]>) -> Result<(), FileError> {
        let (is_counted, is_active) = (form >= Form::Stream2, form >= Form::Stream3);
        self.each_node(|file| file.strings(2))?;
        self.lengths(if is_counted { 8 } else { 3 })?;
        self.each(|file| {
            file.string()?;
            file.lengths(if is_counted { 3 } else { 2 })?;
            file.each(|file| {
                file.pass(24)?;
                file.lengths(1)
            })?;
            file.each(|file| {
                file.string()?;
                file.pass(if is_active { 16 } else { 8 })?;
                if let Some(times) = &mut active_times {
                    let time = times.split_off(..8);
                    let time = time.ok_or_else(|| file.corrupt("a consumer has no active time"))?;
                    file.found.extend_from_slice(time);
                }
                file.each(|file| file.pass(16))
            })?;
            if form >= Form::Stream5 {
                file.each(|file| file.pass(16))?;
            }
            Ok(())
        })?;
        if form >= Form::Stream4 {
            self.lengths(2)?;
            self.each(|file| {
                file.string()?;
                file.each(|file| {
                    file.string()?;
                    file.lengths(2)
                })
            })?;
            self.lengths(2)?;
        }
        Ok(())
    }

    /// As [`File::value`] for a module's value or an array. Returns the reason if its type is not kept.
    fn tagged_value(&mut self, kind: u8) -> Result<Option<Foreign>, FileError> {
        self.needs_redis_8 = true;
        self.found.push(kind);
        let tag = match kind {
            MODULE_VALUE => TypeTag::of_module(self.length()?),
            _ => TypeTag::Array,
        };
        let foreign = (!(self.keeps_tag)(tag)).then(|| tag.into());
        self.is_too_long |= foreign.is_some();
        match tag {
            TypeTag::Module(_) => _ = self.module_parts()?,
            TypeTag::Array => self.array_elements()?,
        }
        Ok(foreign)
    }

    /// The number of elements, the optional insert index, and each element's index, tag and content.
    fn array_elements(&mut self) -> Result<(), FileError> {
        let count = self.length()?;
        if self.length()? != 0 {
            self.length()?;
        }
        for _ in 0..count {
            self.length()?;
            match self.length()? {
                0 | 3 => self.string()?,
                1 | 2 => self.pass(8)?,
                _ => return Err(self.corrupt("an array is malformed")),
            }
        }
        Ok(())
    }

    /// Skips the metadata that modules attached to a key. Returns the first class that must not be ignored.
    fn key_metadata(&mut self) -> Result<Option<Foreign>, FileError> {
        const MAY_BE_IGNORED: u32 = 1;
        let mut required = None;
        self.each(|file| {
            // Four letters, five bits of version, and three of flags.
            let class = u32::from_le_bytes(file.array()?);
            if class & MAY_BE_IGNORED == 0 && required.is_none() {
                required = Some(Foreign::Metadata(letters((class >> 8).into(), 4)));
            }
            file.module_parts().map(drop)
        })?;
        Ok(required)
    }

    /// A module's data outside keys; none if the query engine only states that it has nothing.
    fn module_record(&mut self) -> Result<Option<Part>, FileError> {
        let id = self.length()?;
        self.lengths(2)?;
        self.begin();
        let bytes_max = std::mem::replace(&mut self.value_bytes_max, RECORD_BYTES_MAX);
        let has_string = self.module_parts()?;
        self.value_bytes_max = bytes_max;
        let name = module_name(id);
        Ok(match &name[..] {
            SEARCH_MODULE | SPELLING_MODULE if !has_string => None,
            SEARCH_MODULE => {
                let body = (!self.is_too_long).then_some(&self.found[..]);
                let indexes = SearchIndexes::decode(id as u16 % 1024, body);
                Some(Part::SearchIndexes(indexes))
            }
            _ => Some(Part::Module(name)),
        })
    }

    /// What a module has written: numbers and strings, each with its kind before it. Returns whether there is a string.
    fn module_parts(&mut self) -> Result<bool, FileError> {
        let mut has_string = false;
        loop {
            match self.length()? {
                0 => return Ok(has_string),
                1 | 2 => self.lengths(1)?,
                3 => self.pass(4)?,
                4 => self.pass(8)?,
                5 => {
                    self.string()?;
                    has_string = true;
                }
                _ => return Err(self.corrupt("module data is malformed")),
            }
        }
    }
}

/// Fills `buffer`, and advances `offset`. Unlike `read_exact`, it knows the offset at which the input fails.
#[inline]
fn fill(input: &mut impl Read, offset: &mut u64, mut buffer: &mut [u8]) -> Result<(), FileError> {
    while !buffer.is_empty() {
        let read = match input.read(buffer) {
            Ok(read) => read,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
            Err(source) => {
                return Err(FileError::Read {
                    offset: *offset,
                    source,
                });
            }
        };
        if read == 0 {
            return Err(FileError::Corrupt {
                offset: *offset,
                reason: Corrupt("unexpected end of file"),
            });
        }
        buffer = &mut buffer[read..];
        *offset += read as u64;
    }
    Ok(())
}

/// The rest of a payload behind its key metadata.
pub(crate) fn skip_key_metadata(bytes: &[u8]) -> Result<&[u8], Foreign> {
    let mut file = File::new(bytes);
    match file.key_metadata() {
        Ok(None) => Ok(file.input),
        Ok(Some(required)) => Err(required),
        Err(_) => Err(Foreign::Unknown(KEY_METADATA)),
    }
}

fn number_of(digits: &[u8]) -> Option<u16> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}
