//! The regular expressions of `=~`.
//!
//! A Pike VM takes time in proportion to the pattern times the text. Limits and work are computed from the syntax tree before each
//! stage runs, and not from the library's memory use, which differs between its versions.

use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{NFA, WhichCaptures};
use regex_syntax::ast::{self, Ast, ClassSet, ClassSetItem, Flag, RepetitionKind, RepetitionRange};
use regex_syntax::hir::translate::Translator;

use crate::limits::{Error, PATTERN_BYTES_MAX, PATTERN_STATES_MAX, Work};

/// How many compiled patterns an evaluation keeps.
const KEPT: usize = 16;
/// How deep a pattern may nest. A deeper one is invalid.
const NESTING_MAX: u32 = 64;
/// The states of a class of Unicode characters, such as `\w`.
const UNICODE_STATES: usize = 700;
/// The steps for compiling a state.
const COMPILE_STEPS: usize = 64;

/// The patterns that an evaluation has met. An invalid one matches nothing.
#[derive(Default)]
pub(super) struct Patterns(Vec<(String, Option<Compiled>)>);

struct Compiled {
    machine: PikeVM,
    cache: Cache,
    threads: usize,
}

impl Patterns {
    pub(super) fn is_match(
        &mut self,
        pattern: &str,
        text: &str,
        work: &mut Work,
    ) -> Result<bool, Error> {
        let (_, compiled) = match self.0.iter().position(|(known, _)| known == pattern) {
            Some(at) => &mut self.0[at],
            None => {
                self.0.truncate(KEPT - 1);
                let compiled = compile(pattern, work)?;
                self.0.push_mut((pattern.into(), compiled))
            }
        };
        let Some(compiled) = compiled else {
            return Ok(false);
        };
        work.spend_matching((text.len() + 1).saturating_mul(Work::VISIT + compiled.threads))?;
        Ok(compiled.machine.is_match(&mut compiled.cache, text))
    }
}

fn compile(pattern: &str, work: &mut Work) -> Result<Option<Compiled>, Error> {
    const TOO_LARGE: Error = Error::TooComplex("the size of a regular expression");
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(TOO_LARGE);
    }
    work.spend(COMPILE_STEPS * (64 + pattern.len()))?;
    let mut parser = ast::parse::ParserBuilder::new()
        .nest_limit(NESTING_MAX)
        .build();
    let Ok(tree) = parser.parse(pattern) else {
        return Ok(None);
    };
    let mut weight = Weight::default();
    weight.add(&tree, 1);
    if weight.states > PATTERN_STATES_MAX {
        return Err(TOO_LARGE);
    }
    work.spend(COMPILE_STEPS * weight.states + weight.folded)?;
    let build = || {
        let translated = Translator::new().translate(pattern, &tree).ok()?;
        let config = NFA::config()
            .which_captures(WhichCaptures::Implicit)
            .nfa_size_limit(None);
        let automaton = NFA::compiler()
            .configure(config)
            .build_from_hir(&translated);
        PikeVM::new_from_nfa(automaton.ok()?).ok()
    };
    Ok(build().map(|machine| Compiled {
        cache: machine.create_cache(),
        machine,
        threads: weight.threads,
    }))
}

#[derive(Default)]
struct Weight {
    states: usize,
    /// How many states can be active at once.
    threads: usize,
    /// How many characters of its classes may need case folding.
    folded: usize,
    ignores_case: bool,
}

impl Weight {
    const ALL_CHARACTERS: usize = char::MAX as usize;

    /// Adds a part that is repeated that many times.
    fn add(&mut self, tree: &Ast, times: usize) {
        let ignores_case =
            |flags: &ast::Flags| flags.flag_state(Flag::CaseInsensitive) == Some(true);
        self.threads += times;
        self.states += times;
        match tree {
            Ast::Flags(set) => self.ignores_case |= ignores_case(&set.flags),
            Ast::Group(group) => {
                self.ignores_case |= group.flags().is_some_and(ignores_case);
                self.add(&group.ast, times);
            }
            Ast::Repetition(repetition) => {
                use RepetitionRange::{AtLeast, Bounded, Exactly};
                let count = match repetition.op.kind {
                    RepetitionKind::Range(Exactly(n) | AtLeast(n) | Bounded(_, n)) => {
                        n.max(1) as usize
                    }
                    _ => 1,
                };
                self.add(&repetition.ast, (times * count).min(PATTERN_STATES_MAX));
            }
            Ast::Alternation(parts) => parts.asts.iter().for_each(|it| self.add(it, times)),
            Ast::Concat(parts) => parts.asts.iter().for_each(|it| self.add(it, times)),
            Ast::Dot(_) => self.states += 8 * times,
            Ast::ClassPerl(_) => self.states += UNICODE_STATES * times,
            Ast::ClassUnicode(_) => {
                self.states += UNICODE_STATES * times;
                self.fold(Self::ALL_CHARACTERS);
            }
            Ast::ClassBracketed(class) => _ = self.add_set(&class.kind, times),
            Ast::Empty(_) | Ast::Literal(_) | Ast::Assertion(_) => {}
        }
    }

    fn fold(&mut self, characters: usize) -> usize {
        self.folded += usize::from(self.ignores_case) * characters;
        characters
    }

    /// Returns the most characters that the set has.
    fn add_set(&mut self, set: &ClassSet, times: usize) -> usize {
        let characters = match set {
            ClassSet::Item(item) => self.add_item(item, times),
            ClassSet::BinaryOp(both) => {
                self.add_set(&both.lhs, times) + self.add_set(&both.rhs, times)
            }
        };
        self.fold(characters.min(Self::ALL_CHARACTERS))
    }

    fn add_item(&mut self, item: &ClassSetItem, times: usize) -> usize {
        self.states += 4 * times;
        match item {
            ClassSetItem::Empty(_) | ClassSetItem::Literal(_) => 1,
            ClassSetItem::Range(range) => (range.start.c..=range.end.c).size_hint().0,
            ClassSetItem::Union(union) => {
                union.items.iter().map(|it| self.add_item(it, times)).sum()
            }
            ClassSetItem::Bracketed(class) => {
                self.add_set(&class.kind, times).max(Self::ALL_CHARACTERS)
            }
            ClassSetItem::Ascii(_) => Self::ALL_CHARACTERS,
            ClassSetItem::Unicode(_) | ClassSetItem::Perl(_) => {
                self.states += UNICODE_STATES * times;
                self.fold(Self::ALL_CHARACTERS)
            }
        }
    }
}
