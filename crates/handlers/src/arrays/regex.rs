//! The regular expressions of ARGREP: POSIX extended syntax on bytes, with the escapes and flags that Redis accepts.
//!
//! The parser of `regex-syntax` accepts a different dialect, so this module parses patterns itself and builds that crate's syntax tree
//! (`Hir`). `regex-automata` then matches in linear time. Size limits and `Meter` steps are computed from the pattern, not from the
//! compiled automaton, so they do not change with the version of either library.

use std::cell::RefCell;

use command_spec::{Meter, Reply};
use regex_automata::Input;
use regex_automata::hybrid::dfa::{self, DFA};
use regex_automata::nfa::thompson::pikevm::{self, PikeVM};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_syntax::hir::{Class, ClassBytes, ClassBytesRange, Hir, Look, Repetition};

/// The longest pattern and the highest count of a repetition, as in Redis.
pub(super) const BYTES_MAX: usize = 2048;
const REPEATS_MAX: u32 = 255;
/// The most atoms and operators in the patterns of a call, with counted repetitions written out.
pub(super) const SIZE_MAX: u64 = 100_000;
/// The deepest nesting of groups and repetitions.
const DEPTH_MAX: usize = 64;
/// The memory for the cached states of one pattern.
const CACHE_BYTES: usize = 256 << 10;
/// The DFA gives up after its cache has filled this many times.
const CACHE_CLEARS: usize = 2;
/// The `Meter` steps to compile a pattern: `COMPILE_STEPS` once, plus `UNIT_STEPS` for each byte of the pattern and for each atom or
/// operator, counted as for `SIZE_MAX`.
const COMPILE_STEPS: u64 = 5_000;
const UNIT_STEPS: u64 = 200;

/// A thread keeps this many compiled patterns for later calls, if their size and the memory of their cached states are within these limits.
const KEPT_MAX: usize = 8;
const KEPT_SIZE_MAX: u64 = 256;
const KEPT_CACHE_BYTES_MAX: usize = 32 << 10;

thread_local! {
    /// The least recently used comes first.
    static KEPT: RefCell<Vec<Regex>> = const { RefCell::new(Vec::new()) };
}

const TOO_COMPLEX: Reply<'static> =
    Reply::refusal("ERR regular expression is too complex; use less nesting or repetition");

type Parsed<T> = Result<T, Reply<'static>>;

fn invalid<T>(reason: &str) -> Parsed<T> {
    Err(Reply::error(format_args!(
        "ERR invalid regular expression: {reason}"
    )))
}

pub(super) struct Regex {
    pattern: Box<[u8]>,
    ignores_case: bool,
    /// A lazy DFA, which takes one step per byte as long as its states fit in its cache.
    automaton: Option<Box<(DFA, dfa::Cache)>>,
    simulation: Box<(PikeVM, pikevm::Cache)>,
    /// The number of atoms and operators, with counted repetitions written out. It bounds the steps per byte searched.
    pub(super) size: u64,
}

impl Regex {
    /// Compiles a pattern, and deducts its size from `size_left`. One that was [kept](Regex::keep) is reused, and charged the same.
    pub(super) fn compile(
        pattern: &[u8],
        ignores_case: bool,
        size_left: &mut u64,
        meter: &Meter,
    ) -> Parsed<Regex> {
        meter.add(pattern.len(), UNIT_STEPS);
        let mut charge = |size: u64| -> Parsed<()> {
            *size_left = size_left.checked_sub(size).ok_or(TOO_COMPLEX)?;
            meter.add(1, COMPILE_STEPS + size * UNIT_STEPS);
            Ok(())
        };
        let kept = KEPT.with_borrow_mut(|kept| {
            let is_same = |it: &Regex| *it.pattern == *pattern && it.ignores_case == ignores_case;
            let at = kept.iter().position(is_same)?;
            Some(kept.remove(at))
        });
        if let Some(regex) = kept {
            return charge(regex.size).map(|()| regex);
        }
        let Tree { hir, size, .. } = parse(pattern, ignores_case)?;
        charge(size)?;
        let config = thompson::Config::new()
            .utf8(false)
            .nfa_size_limit(None)
            .which_captures(WhichCaptures::None);
        let nfa = (thompson::Compiler::new().configure(config)).build_from_hir(&hir);
        let nfa = nfa.map_err(|_| TOO_COMPLEX)?;
        let config = DFA::config()
            .cache_capacity(CACHE_BYTES)
            .minimum_cache_clear_count(Some(CACHE_CLEARS));
        let automaton = DFA::builder().configure(config).build_from_nfa(nfa.clone());
        let machine = PikeVM::new_from_nfa(nfa).map_err(|_| TOO_COMPLEX)?;
        let cache = machine.create_cache();
        Ok(Regex {
            pattern: pattern.into(),
            ignores_case,
            automaton: automaton.ok().map(|it| {
                let cache = it.create_cache();
                Box::new((it, cache))
            }),
            simulation: Box::new((machine, cache)),
            size,
        })
    }

    /// Keeps it for this thread's later calls, if it is small and its DFA has never run out of memory.
    pub(super) fn keep(self) {
        let is_small = self.automaton.as_deref().is_some_and(|(_, cache)| {
            cache.clear_count() == 0 && cache.memory_usage() <= KEPT_CACHE_BYTES_MAX
        });
        if is_small && self.size <= KEPT_SIZE_MAX {
            KEPT.with_borrow_mut(|kept| {
                if kept.len() == KEPT_MAX {
                    kept.remove(0);
                }
                kept.push(self);
            });
        }
    }

    /// Matches with the DFA; `None` if the DFA gives up, which depends on the version of the library and on its cached states.
    pub(super) fn match_in_one_pass(&mut self, value: &[u8]) -> Option<bool> {
        let (automaton, cache) = self.automaton.as_deref_mut()?;
        let found = automaton.try_search_fwd(cache, &Input::new(value).earliest(true));
        if found.is_err() {
            self.automaton = None;
        }
        found.ok().map(|it| it.is_some())
    }

    /// Matches by simulating the NFA, which never gives up but takes up to [`Regex::size`] steps for each byte.
    pub(super) fn simulate(&mut self, value: &[u8]) -> bool {
        let (machine, cache) = &mut *self.simulation;
        machine.is_match(cache, value)
    }
}

/// The estimated time of compiling a pattern and searching data with it, in units of one byte read. `scan` is the estimate for only reading
/// that data.
pub(super) fn effort(pattern: &[u8], scan: usize) -> usize {
    /// Parsing a longer pattern would make the estimate itself slow.
    const PARSED_BYTES_MAX: usize = 128;
    let size = match pattern.len() {
        len if !pattern.contains(&b'{') => len as u64,
        ..=PARSED_BYTES_MAX => parse(pattern, false).map_or(0, |tree| tree.size),
        _ => SIZE_MAX,
    };
    scan.saturating_mul(size as usize)
        .saturating_add(4 * (COMPILE_STEPS + size * UNIT_STEPS) as usize)
}

fn parse(pattern: &[u8], ignores_case: bool) -> Parsed<Tree> {
    if pattern.is_empty() {
        return Err(Reply::refusal("ERR regular expression is empty"));
    }
    let mut parser = Parser {
        rest: pattern,
        ..Parser::default()
    };
    let tree = parser.alternation(Scope {
        ignores_case,
        ..Scope::default()
    })?;
    match parser.highest_reference {
        None => Ok(tree),
        Some(group) if group > parser.groups => invalid("Invalid back reference"),
        Some(_) => Err(Reply::refusal(
            "ERR regular expression backreferences are not supported",
        )),
    }
}

struct Tree {
    hir: Hir,
    size: u64,
    depth: usize,
}

impl Tree {
    fn leaf(hir: Hir) -> Tree {
        Tree {
            hir,
            size: 1,
            depth: 0,
        }
    }

    fn join(parts: Vec<Tree>, join: fn(Vec<Hir>) -> Hir) -> Tree {
        Tree {
            size: parts.iter().map(|part| part.size).sum::<u64>().max(1),
            depth: parts.iter().map(|part| part.depth).max().unwrap_or(0),
            hir: join(parts.into_iter().map(|part| part.hir).collect()),
        }
    }

    /// Repeats the tree from `min` to `max` times. A group is built as `repeat(1, Some(1))`, so that it counts toward the size and depth.
    fn repeat(self, min: u32, max: Option<u32>) -> Parsed<Tree> {
        let (size, depth) = (
            1 + self.size * u64::from(max.unwrap_or(min).max(1)),
            self.depth + 1,
        );
        if size > SIZE_MAX || depth > DEPTH_MAX {
            return Err(TOO_COMPLEX);
        }
        let hir = Hir::repetition(Repetition {
            min,
            max,
            greedy: true,
            sub: Box::new(self.hir),
        });
        Ok(Tree { hir, size, depth })
    }
}

/// The parser state that the enclosing groups and flags determine.
#[derive(Clone, Copy, Default)]
struct Scope {
    ignores_case: bool,
    dot_excludes_newline: bool,
    is_in_group: bool,
    depth: usize,
}

impl Scope {
    /// A class of the bytes in `ranges`, which holds pairs of a lowest and a highest byte. If `is_negated`, the class of all other bytes.
    fn class(self, ranges: &[u8], is_negated: bool) -> Hir {
        let ranges = ranges.as_chunks().0.iter();
        let mut class =
            ClassBytes::new(ranges.map(|[low, high]| ClassBytesRange::new(*low, *high)));
        if self.ignores_case {
            class.case_fold_simple();
        }
        if is_negated {
            class.negate();
        }
        Hir::class(Class::Bytes(class))
    }

    fn literal(self, byte: u8) -> Hir {
        self.class(&[byte, byte], false)
    }
}

const SPACES: &[u8] = b"\t\r  ";

fn named_ranges(name: &[u8]) -> Parsed<&'static [u8]> {
    Ok(match name {
        b"alnum" => b"09AZaz",
        b"alpha" => b"AZaz",
        b"blank" => b"\t\t  ",
        b"cntrl" => b"\0\x1f\x7f\x7f",
        b"digit" => b"09",
        b"graph" => b"!~",
        b"lower" => b"az",
        b"print" => b" ~",
        b"punct" => b"!/:@[`{~",
        b"space" => SPACES,
        b"upper" => b"AZ",
        b"xdigit" => b"09AFaf",
        _ => return invalid("Unknown character class name"),
    })
}

#[derive(Default)]
struct Parser<'p> {
    rest: &'p [u8],
    groups: usize,
    highest_reference: Option<usize>,
}

impl<'p> Parser<'p> {
    fn next(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn eat(&mut self, text: &[u8]) -> bool {
        self.rest
            .strip_prefix(text)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    /// Consumes the input up to and including `end`, and returns the text before `end`.
    fn until(&mut self, end: &[u8]) -> Option<&'p [u8]> {
        let (text, rest) = self.rest.split_at(memchr::memmem::find(self.rest, end)?);
        self.rest = &rest[end.len()..];
        Some(text)
    }

    fn number(&mut self, radix: u32, digits_max: usize) -> Option<u32> {
        let digits = self
            .rest
            .iter()
            .take(digits_max)
            .map_while(|it| char::from(*it).to_digit(radix));
        self.rest = &self.rest[digits.clone().count()..];
        digits.reduce(|number, digit| number.saturating_mul(radix).saturating_add(digit))
    }

    fn alternation(&mut self, scope: Scope) -> Parsed<Tree> {
        let mut branches = vec![self.sequence(scope)?];
        while self.eat(b"|") {
            branches.push(self.sequence(scope)?);
        }
        Ok(Tree::join(branches, Hir::alternation))
    }

    fn sequence(&mut self, scope: Scope) -> Parsed<Tree> {
        let mut parts = Vec::new();
        while let [byte, rest @ ..] = self.rest
            && *byte != b'|'
            && !(*byte == b')' && scope.is_in_group)
        {
            self.rest = rest;
            let part = match byte {
                b'*' | b'+' | b'?' | b'{' => {
                    let (min, max) = self.repetition(*byte)?;
                    parts
                        .pop()
                        .unwrap_or_else(|| Tree::leaf(Hir::empty()))
                        .repeat(min, max)?
                }
                b'\\' if self.eat(b"Q") => {
                    let quoted = self
                        .until(b"\\E")
                        .unwrap_or_else(|| std::mem::take(&mut self.rest));
                    parts.extend(quoted.iter().map(|byte| Tree::leaf(scope.literal(*byte))));
                    continue;
                }
                b'(' => self.group(scope)?,
                b'\\' => Tree::leaf(self.escape(scope)?),
                b'[' => Tree::leaf(self.bracket(scope)?),
                b'.' if scope.dot_excludes_newline => Tree::leaf(scope.class(b"\n\n", true)),
                b'.' => Tree::leaf(scope.class(b"", true)),
                b'^' => Tree::leaf(Hir::look(Look::Start)),
                b'$' => Tree::leaf(Hir::look(Look::End)),
                _ => Tree::leaf(scope.literal(*byte)),
            };
            parts.push(part);
        }
        Ok(Tree::join(parts, Hir::concat))
    }

    fn repetition(&mut self, operator: u8) -> Parsed<(u32, Option<u32>)> {
        let counts = match operator {
            b'*' => (0, None),
            b'+' => (1, None),
            b'?' => (0, Some(1)),
            _ => self.counts()?,
        };
        // Skip the `?` of a lazy repetition, which does not change whether there is a match.
        if !self.eat(b"?") && matches!(self.rest, [b'*' | b'+', ..]) {
            return invalid("Invalid use of repetition operators");
        }
        Ok(counts)
    }

    fn counts(&mut self) -> Parsed<(u32, Option<u32>)> {
        const MALFORMED: &str = "Invalid contents of {}";
        let (min, is_range) = (self.number(10, BYTES_MAX), self.eat(b","));
        let max = if is_range {
            self.number(10, BYTES_MAX)
        } else {
            min
        };
        match self.next() {
            _ if max.is_some() && min > max => invalid(MALFORMED),
            _ if min.max(max) > Some(REPEATS_MAX) => {
                invalid("Maximum repetition in {} larger than 255")
            }
            None => invalid("Missing '}'"),
            Some(b'}') if is_range || min.is_some() => Ok((min.unwrap_or(0), max)),
            Some(_) => invalid(MALFORMED),
        }
    }

    fn group(&mut self, mut scope: Scope) -> Parsed<Tree> {
        scope.depth += 1;
        if scope.depth > DEPTH_MAX {
            return Err(TOO_COMPLEX);
        }
        let (has_flags, mut enables) = (self.eat(b"?"), true);
        self.groups += usize::from(!has_flags);
        while has_flags && !self.eat(b":") {
            match self.next() {
                Some(b'i') => scope.ignores_case = enables,
                Some(b'n') => scope.dot_excludes_newline = enables,
                // These flags only choose among several matches, so they are ignored.
                Some(b'r' | b'U') => {}
                Some(b'-') => enables = false,
                // After `(?flags)` or a `(?#comment)`, parse the rest of the enclosing group as a group of its own, with the new flags.
                Some(byte) if byte == b')' || byte == b'#' && self.until(b")").is_some() => {
                    return self.alternation(scope)?.repeat(1, Some(1));
                }
                _ => return invalid("Invalid regexp"),
            }
        }
        scope.is_in_group = true;
        let inner = self.alternation(scope)?;
        match self.eat(b")") {
            true => inner.repeat(1, Some(1)),
            false => invalid("Missing ')'"),
        }
    }

    fn escape(&mut self, scope: Scope) -> Parsed<Hir> {
        let Some(byte) = self.next() else {
            return invalid("Trailing backslash");
        };
        Ok(match byte {
            b'd' | b'D' => scope.class(b"09", byte == b'D'),
            b's' | b'S' => scope.class(SPACES, byte == b'S'),
            b'w' | b'W' => scope.class(b"09AZ__az", byte == b'W'),
            // In Redis, `\b` also matches at the start and the end of a value, even next to a non-word character.
            b'b' => Hir::alternation(
                [Look::Start, Look::End, Look::WordAscii]
                    .map(Hir::look)
                    .into(),
            ),
            b'B' => Hir::look(Look::WordAsciiNegate),
            b'<' => Hir::look(Look::WordStartAscii),
            b'>' => Hir::look(Look::WordEndAscii),
            b'a' => scope.literal(0x07),
            b'e' => scope.literal(0x1b),
            b'f' => scope.literal(0x0c),
            b'n' => scope.literal(b'\n'),
            b'r' => scope.literal(b'\r'),
            b't' => scope.literal(b'\t'),
            b'x' => {
                let is_braced = self.eat(b"{");
                let code = self.number(16, if is_braced { BYTES_MAX } else { 2 });
                if is_braced && !self.eat(b"}") {
                    return invalid("Missing '}'");
                }
                u8::try_from(code.unwrap_or(0))
                    .map_or_else(|_| Hir::fail(), |byte| scope.literal(byte))
            }
            b'0'..=b'9' => {
                self.highest_reference = self.highest_reference.max(Some((byte - b'0').into()));
                Hir::empty()
            }
            _ => Hir::literal([byte]),
        })
    }

    fn bracket(&mut self, scope: Scope) -> Parsed<Hir> {
        let (is_negated, mut ranges) = (self.eat(b"^"), Vec::new());
        while ranges.is_empty() || !self.eat(b"]") {
            match *self.rest {
                [] => return invalid("Missing ']'"),
                [low, b'-', high, ..] if high != b']' => {
                    if low > high {
                        return invalid("Invalid character range");
                    }
                    ranges.extend([low, high]);
                    self.rest = &self.rest[3..];
                }
                [b'[', b'.' | b'=', ..] => return invalid("Unknown collating element"),
                [b'[', b':', ..] => {
                    self.rest = &self.rest[2..];
                    ranges.extend(named_ranges(self.until(b":]").unwrap_or_default())?);
                }
                [b'-', next, ..] if next != b']' && !ranges.is_empty() => {
                    return invalid("Invalid character range");
                }
                [byte, ..] => {
                    ranges.extend([byte, byte]);
                    self.next();
                }
            }
        }
        Ok(scope.class(&ranges, is_negated))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kept_pattern_matches_and_is_charged_like_a_new_one() {
        let run = |ignores_case| {
            let (meter, mut size_left) = (Meter::default(), SIZE_MAX);
            let mut regex = Regex::compile(b"^a+$", ignores_case, &mut size_left, &meter).unwrap();
            let found = [b"aa", b"aA"].map(|value| regex.match_in_one_pass(value).unwrap());
            regex.keep();
            (found, size_left, meter.steps())
        };
        let new = [false, true].map(run);
        assert_eq!(new.map(|it| it.0), [[true, false], [true, true]]);
        assert_eq!([false, true].map(run), new);
        assert_eq!(KEPT.with_borrow(Vec::len), 2);
    }
}
