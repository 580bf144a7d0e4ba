//! The operators of the query language, and its words.
//!
//! | | dialect 1 | later dialects |
//! | --- | --- | --- |
//! | `(a) (b) \| (c)` | `a (b \| c)` | `(a b) \| c` |
//! | `a b \| c` | `(a b) \| c`, since a run of plain terms is one operand | `(a b) \| c` |
//! | `-a (b)`, `~a (b)` | `-(a b)`, `~(a b)` | `(-a) b`, `(~a) b` |
//! | `@f:a b \| c` | `@f:(a b \| c)` | `(@f:a b) \| c`, with only `a` in `f` |
//!
//! A clause of stop words is `None`, and is left out of the clause around it.

use super::lexer::{Kind, Lexer, Token, unescape};
use super::{FUZZY_DISTANCE_MAX, Knn, Node, Proximity, QueryOptions, Word, invalid, shown};
use crate::Error;
use crate::schema::{Field, FieldId, FieldKind, Schema};
use crate::text::{Language, chinese, lower_case, metaphone};

/// The longest query. The value of a parameter counts each time that it is used.
pub const QUERY_BYTES_MAX: usize = 1 << 20;
/// The most words, tags, field names and other clauses of a query. A word counts once more for every 64 fields that it is searched in.
pub const CLAUSES_MAX: usize = 32_768;
/// The deepest nesting of parentheses, `-`, `~` and field modifiers.
pub const DEPTH_MAX: usize = 128;
/// The longest infix, pattern or fuzzy term. The time to match one term grows with it.
pub const PATTERN_BYTES_MAX: usize = 1024;

const PHRASE: Proximity = Proximity {
    slop: Some(0),
    is_in_order: true,
};

/// Unlike no proximity, it keeps the clauses together as one operand of a `SLOP`.
const ANYWHERE: Proximity = Proximity {
    slop: None,
    is_in_order: false,
};

pub(super) type Parsed = Result<Option<Node>, Error>;

/// Reads one query.
pub(super) struct Parser<'q> {
    pub(super) lexer: Lexer<'q>,
    pub(super) schema: &'q Schema,
    pub(super) options: &'q QueryOptions<'q>,
    pub(super) distance_names: Vec<Vec<u8>>,
    pub(super) double_distances: Vec<usize>,
    /// The fields in which words are searched here.
    scope: Vec<FieldId>,
    is_in_modifier: bool,
    depth: usize,
    clauses: usize,
    size_bytes: usize,
}

impl<'q> Parser<'q> {
    pub(super) fn new(
        text: &'q [u8],
        schema: &'q Schema,
        options: &'q QueryOptions<'q>,
    ) -> Result<Parser<'q>, Error> {
        check_size(text.len())?;
        let is_searched = |field: &Field| {
            let is_named = options.fields.binary_search(&&field.name[..]).is_ok();
            field.is_indexed
                && matches!(field.kind, FieldKind::Text { .. })
                && (is_named || options.fields.is_empty())
        };
        let fields = (0..=FieldId::MAX).zip(&schema.fields);
        Ok(Parser {
            lexer: Lexer::new(text, options.is_dialect_1()),
            schema,
            options,
            distance_names: Vec::new(),
            double_distances: Vec::new(),
            scope: fields
                .filter_map(|(id, field)| is_searched(field).then_some(id))
                .collect(),
            is_in_modifier: false,
            depth: 0,
            clauses: 0,
            size_bytes: text.len(),
        })
    }

    pub(super) fn query(&mut self) -> Result<(Node, Option<Knn>), Error> {
        let first = self.lexer.token;
        let mut root = match first.kind {
            Kind::End => None,
            _ if self.take_star() => Some(Node::All),
            _ => self.expression()?,
        };
        let mut knn = None;
        if self.lexer.token.kind == Kind::Arrow && !self.options.is_dialect_1() {
            let filter = root.get_or_insert(Node::All);
            knn = self.knn(*filter != Node::All)?;
            if knn.is_none() {
                *filter = Node::Nothing;
            }
        }
        self.lexer.expect(Kind::End)?;
        let mut root = root.unwrap_or(Node::Nothing);
        let (slop, is_in_order) = (self.options.slop, self.options.is_in_order);
        if slop.is_some() || is_in_order {
            set_default_proximity(&mut root, Proximity { slop, is_in_order });
        }
        Ok((root, knn))
    }

    /// `*` is no operand: it can only be the whole filter, and from dialect 2 on be in parentheses.
    fn take_star(&mut self) -> bool {
        let mut ahead = self.lexer;
        let mut depth = 0;
        while !self.options.is_dialect_1() && ahead.take(b'(') {
            depth += 1;
        }
        let is_star = ahead.take(b'*') && (0..depth).all(|_| ahead.take(b')'));
        if is_star {
            self.lexer = ahead;
        }
        is_star
    }

    fn expression(&mut self) -> Parsed {
        if self.options.is_dialect_1() {
            self.intersection(Self::alternatives, |_| true)
        } else {
            self.union(|parser| parser.intersection(Self::clause, |_| true))
        }
    }

    fn alternatives(&mut self) -> Parsed {
        self.union(Self::clause)
    }

    fn union(&mut self, operand: fn(&mut Self) -> Parsed) -> Parsed {
        let mut nodes = Vec::new();
        loop {
            match operand(self)? {
                Some(Node::Or(inner)) => nodes.extend(inner),
                node => nodes.extend(node),
            }
            if !self.lexer.take(b'|') {
                return Ok(combine(nodes, Node::Or));
            }
        }
    }

    /// Reads one operand, and more while their first token `continues` the list.
    fn intersection(
        &mut self,
        operand: fn(&mut Self) -> Parsed,
        continues: impl Fn(Token<'_>) -> bool,
    ) -> Parsed {
        let mut nodes = Vec::new();
        loop {
            match operand(self)? {
                Some(Node::And(inner, None)) => nodes.extend(inner),
                node => nodes.extend(node),
            }
            let next = self.lexer.token;
            let is_opening = matches!(
                next.kind,
                Kind::Field | Kind::Symbol(b'(' | b'-' | b'~' | b'%')
            );
            if !(next.is_word() || is_opening) || !continues(next) {
                return Ok(combine(nodes, |nodes| Node::And(nodes, None)));
            }
        }
    }

    /// What follows `-`, `~` or the colon of a field modifier.
    fn operand_of(&mut self, operator: u8) -> Parsed {
        if !self.options.is_dialect_1() {
            // As in Redis, every kind of word but a plain term and a phrase joins the text before it.
            let is_text = self.lexer.token.kind != Kind::Field;
            return self.intersection(Self::clause, |next| {
                let is_special = next.is_word() && !next.is(Kind::Term) && !next.is(Kind::Quoted);
                is_text && (is_special || next.kind == Kind::Symbol(b'%'))
            });
        }
        match operator {
            b'-' => self.intersection(Self::alternatives, |next| {
                !matches!(next.kind, Kind::Symbol(b'-' | b'~') | Kind::Quoted)
            }),
            b'~' => self.intersection(Self::alternatives, |next| next.kind != Kind::Symbol(b'~')),
            _ => self.alternatives(),
        }
    }

    /// One operand with its attributes. All recursion passes through here.
    fn clause(&mut self) -> Parsed {
        if self.depth > DEPTH_MAX {
            return Err(invalid(format!(
                "The query is nested more than {DEPTH_MAX} levels deep"
            )));
        }
        self.depth += 1;
        let mut node = self.bare_clause()?;
        self.depth -= 1;
        while self.lexer.token.kind == Kind::Arrow && self.lexer.peek().kind == Kind::Symbol(b'{') {
            node = self.with_attributes(node)?;
        }
        Ok(node)
    }

    fn bare_clause(&mut self) -> Parsed {
        let token = self.lexer.token;
        let is_dialect_1 = self.options.is_dialect_1();
        match token.kind {
            Kind::Symbol(b'(') => {
                self.lexer.advance();
                let node = self.expression()?;
                self.lexer.expect_symbol(b')')?;
                Ok(node)
            }
            Kind::Symbol(operator @ (b'-' | b'~')) => {
                self.count_clauses(1)?;
                self.lexer.advance();
                let wrap = if operator == b'-' {
                    Node::Not
                } else {
                    Node::Optional
                };
                Ok(self.operand_of(operator)?.map(Box::new).map(wrap))
            }
            Kind::Symbol(b'%') => self.fuzzy().map(Some),
            Kind::Field if is_dialect_1 || !self.is_in_modifier => self.field_clause(),
            _ if is_dialect_1 && is_plain(token) => self.run_of_terms(),
            _ if token.is_keyword("ismissing")
                && !self.is_in_modifier
                && self.lexer.peek().kind == Kind::Symbol(b'(') =>
            {
                self.missing().map(Some)
            }
            _ if token.is_word() => self.text(),
            _ => Err(token.unexpected()),
        }
    }

    /// In dialect 1. As in Redis, a stop word can only continue a run of two terms or more.
    fn run_of_terms(&mut self) -> Parsed {
        let mut nodes = Vec::new();
        while is_plain(self.lexer.token) {
            let before = self.lexer;
            match self.text()? {
                Some(node) => nodes.push(node),
                None if nodes.is_empty() => break,
                None if nodes.len() == 1 => {
                    self.lexer = before;
                    break;
                }
                None => {}
            }
        }
        Ok(combine(nodes, |nodes| Node::And(nodes, None)))
    }

    fn field_clause(&mut self) -> Parsed {
        let mut names = vec![self.lexer.advance()];
        if self.lexer.token.kind == Kind::Comparison {
            return self.comparison(names[0]).map(Some);
        }
        while self.lexer.take(b'|') {
            self.count_clauses(1)?;
            names.push(self.lexer.expect(Kind::Term)?);
        }
        self.lexer.expect_symbol(b':')?;
        match (&names[..], self.lexer.token.kind) {
            (&[name], Kind::Symbol(b'{')) => return self.tags(name).map(Some),
            (&[name], Kind::Symbol(b'[')) => return self.brackets(name).map(Some),
            _ => {}
        }
        let mut scope = Vec::new();
        let mut wrong_field = None;
        for name in names {
            match self.field(name, "TEXT") {
                Ok(field) => {
                    let id = field.map(|(id, _)| id);
                    scope.extend(id.filter(|id| self.scope.binary_search(id).is_ok()));
                }
                Err(error) => wrong_field = wrong_field.or(Some(error)),
            }
        }
        scope.sort_unstable();
        scope.dedup();
        let outer_scope = std::mem::replace(&mut self.scope, scope);
        let was_in_modifier = std::mem::replace(&mut self.is_in_modifier, true);
        let node = self.operand_of(b':');
        (self.scope, self.is_in_modifier) = (outer_scope, was_in_modifier);
        // As in Redis, a syntax error in the operand is reported first.
        node.and_then(|node| wrong_field.map_or(Ok(node), Err))
    }

    /// A word or a phrase.
    fn text(&mut self) -> Parsed {
        let token = self.lexer.advance();
        if token.is(Kind::Quoted) && !token.text.is_empty() {
            return self.phrase(token).map(Some);
        }
        let word = match self.word(token, false)? {
            Word::Exact(term) if token.kind == Kind::Term && self.is_stop_word(&term) => {
                self.count_clauses(1)?;
                return Ok(None);
            }
            Word::Exact(term) if term.is_empty() => {
                let mut fields = self.fields_in_scope().peekable();
                if self.is_in_modifier && fields.peek().is_some() {
                    check_indexes_empty(fields.any(|field| field.indexes_empty))?;
                }
                Word::Exact(term)
            }
            word if self.language().is_chinese() => return self.chinese(word),
            Word::Exact(term) if !self.options.is_verbatim => return self.expanded(term).map(Some),
            word => word,
        };
        self.in_scope(word).map(Some)
    }

    /// A term, with the others that have its stem or its sound in the fields that match by those.
    fn expanded(&mut self, term: Vec<u8>) -> Result<Node, Error> {
        let is_phonetic = |id: &FieldId| self.schema.fields[usize::from(*id)].is_phonetic;
        let phonetic = Vec::from_iter(self.scope.iter().copied().filter(is_phonetic));
        let code = (!phonetic.is_empty()).then(|| metaphone::code(&term));
        let stems = |field: &Field| matches!(field.kind, FieldKind::Text { stems: true, .. });
        let stem = (self.fields_in_scope().any(stems)).then(|| self.language().stem(&term));
        let node = self.in_scope(match stem {
            Some(stem) => Word::Stemmed(term, stem),
            None => Word::Exact(term),
        })?;
        let Some(code) = code else {
            return Ok(node);
        };
        self.count_clauses(1 + phonetic.len() / 64)?;
        Ok(Node::Or(vec![
            node,
            Node::Word(phonetic, Word::Sound(code)),
        ]))
    }

    /// As in Redis, a phrase with a stop word matches nothing, and is an error in dialect 1.
    fn phrase(&mut self, token: Token<'q>) -> Result<Node, Error> {
        let mut terms = Vec::new();
        self.language().tokenize(token.text, &mut |term, span| {
            if terms.len() <= CLAUSES_MAX {
                terms.push((term.to_vec(), span));
            }
        });
        if self.options.is_dialect_1()
            && let Some((_, span)) = terms.iter().find(|(term, _)| self.is_stop_word(term))
        {
            let stop_word = Token {
                text: &token.text[span.clone()],
                offset: token.offset + 1 + span.start,
                ..token
            };
            return Err(stop_word.unexpected());
        }
        self.count_clauses(usize::from(terms.is_empty()))?;
        let words = terms
            .into_iter()
            .map(|(term, _)| self.in_scope(Word::Exact(term)));
        let words = words.collect::<Result<_, _>>()?;
        let phrase = combine(words, |words| Node::And(words, Some(PHRASE)));
        Ok(phrase
            .filter(|_| !self.scope.is_empty())
            .unwrap_or(Node::Nothing))
    }

    /// All words of a term, each as the phrase of its [pieces](chinese::split). An affix is one word, and its stars go to the first and
    /// the last piece.
    fn chinese(&mut self, word: Word) -> Parsed {
        let (text, stars) = match &word {
            Word::Exact(text) => (text, (false, false)),
            Word::Prefix(text) => (text, (false, true)),
            Word::Suffix(text) => (text, (true, false)),
            Word::Infix(text) => (text, (true, true)),
            Word::Pattern(text) => {
                return self
                    .in_scope(Word::Pattern(chinese::simplified(text)))
                    .map(Some);
            }
            _ => return self.in_scope(word).map(Some),
        };
        let (text, mut pieces) = (chinese::simplified(text), Vec::new());
        chinese::split(&text, &mut |piece| pieces.push(piece));
        self.count_clauses(1)?;
        let starts = match stars {
            (false, false) if pieces.len() <= CLAUSES_MAX => chinese::word_starts(&text),
            _ => Vec::new(),
        };
        let mut words = Vec::new();
        for word in pieces.chunk_by(|_, next| starts.binary_search(&next.start).is_err()) {
            let mut nodes = Vec::new();
            for piece in word {
                let stars = (
                    stars.0 && piece.start == 0,
                    stars.1 && piece.end == text.len(),
                );
                match affix(text[piece.clone()].to_vec(), stars)? {
                    Word::Exact(term) if self.schema.stop_words.contains(&term) => {}
                    word => nodes.push(self.in_scope(word)?),
                }
            }
            words.extend(combine(nodes, |nodes| Node::And(nodes, Some(PHRASE))));
        }
        Ok(combine(words, |words| Node::And(words, Some(ANYWHERE))))
    }

    fn fuzzy(&mut self) -> Result<Node, Error> {
        let mut distance = 0;
        while distance < FUZZY_DISTANCE_MAX && self.lexer.take(b'%') {
            distance += 1;
        }
        let mut term = lower_case(&unescape(self.value()?));
        if self.language().is_chinese() {
            term = chinese::simplified(&term);
        }
        check_pattern(&term)?;
        for _ in 0..distance {
            self.lexer.expect_symbol(b'%')?;
        }
        self.in_scope(Word::Fuzzy(term, distance))
    }

    /// The term, tag, affix or pattern that a token stands for.
    pub(super) fn word(&mut self, token: Token<'q>, keeps_case: bool) -> Result<Word, Error> {
        let fold = |text: &[u8]| {
            if keeps_case {
                text.to_vec()
            } else {
                lower_case(text)
            }
        };
        if token.is(Kind::Pattern) {
            let pattern = match token.text {
                [b'$', name @ ..] => self.parameter(name)?,
                pattern => pattern,
            };
            check_pattern(pattern)?;
            return Ok(Word::Pattern(fold(pattern)));
        }
        affix(fold(&unescape(self.resolve(token)?)), token.stars)
    }

    /// Takes a word without stars, and returns its text or the value of its parameter.
    pub(super) fn value(&mut self) -> Result<&'q [u8], Error> {
        let token = self.lexer.expect(self.lexer.token.kind)?;
        self.resolve(token)
    }

    fn resolve(&mut self, token: Token<'q>) -> Result<&'q [u8], Error> {
        let is_dialect_1 = self.options.is_dialect_1();
        match token.kind {
            Kind::Term | Kind::Number => Ok(token.text),
            Kind::Quoted if !is_dialect_1 => Ok(token.text),
            Kind::Parameter if !is_dialect_1 => self.parameter(token.text),
            _ => Err(token.unexpected()),
        }
    }

    fn parameter(&mut self, name: &[u8]) -> Result<&'q [u8], Error> {
        let missing = || invalid(format!("No such parameter `{}`", shown(name)));
        let value = *self.options.params.get(name).ok_or_else(missing)?;
        self.size_bytes += value.len();
        check_size(self.size_bytes)?;
        Ok(value)
    }

    /// See [`QueryOptions::field`].
    pub(super) fn field(
        &mut self,
        name: Token<'_>,
        kind: &str,
    ) -> Result<Option<(FieldId, &'q Field)>, Error> {
        self.count_clauses(1)?;
        let field = self.options.field(self.schema, &unescape(name.text), kind);
        field.map_err(|problem| name.error(&problem))
    }

    pub(super) fn count_clauses(&mut self, count: usize) -> Result<(), Error> {
        self.clauses += count;
        if self.clauses > CLAUSES_MAX {
            return Err(invalid(format!(
                "The query has more than {CLAUSES_MAX} clauses"
            )));
        }
        Ok(())
    }

    fn in_scope(&mut self, word: Word) -> Result<Node, Error> {
        self.count_clauses(1 + self.scope.len() / 64)?;
        Ok(if self.scope.is_empty() {
            Node::Nothing
        } else {
            Node::Word(self.scope.clone(), word)
        })
    }

    fn fields_in_scope(&self) -> impl Iterator<Item = &Field> {
        self.scope
            .iter()
            .map(|id| &self.schema.fields[usize::from(*id)])
    }

    fn language(&self) -> Language {
        self.options.language.unwrap_or(self.schema.language)
    }

    fn is_stop_word(&self, term: &[u8]) -> bool {
        !self.options.keeps_stop_words && self.schema.stop_words.contains(term)
    }
}

/// A text with a star before it, after it, or both.
fn affix(text: Vec<u8>, stars: (bool, bool)) -> Result<Word, Error> {
    Ok(match stars {
        (false, false) => Word::Exact(text),
        (false, true) => Word::Prefix(text),
        (true, false) => Word::Suffix(text),
        (true, true) => {
            check_pattern(&text)?;
            Word::Infix(text)
        }
    })
}

fn is_plain(token: Token<'_>) -> bool {
    token.is(Kind::Term) || token.is(Kind::Number)
}

fn combine(mut nodes: Vec<Node>, several: impl FnOnce(Vec<Node>) -> Node) -> Option<Node> {
    if nodes.len() > 1 {
        Some(several(nodes))
    } else {
        nodes.pop()
    }
}

/// `SLOP` and `INORDER` apply to every intersection that has no proximity of its own.
fn set_default_proximity(node: &mut Node, default: Proximity) {
    if let Node::And(_, proximity) = node {
        proximity.get_or_insert(default);
    }
    match node {
        Node::And(nodes, _) | Node::Or(nodes) => {
            for node in nodes {
                set_default_proximity(node, default);
            }
        }
        Node::Not(node) | Node::Optional(node) | Node::Weighted(_, node) => {
            set_default_proximity(node, default);
        }
        _ => {}
    }
}

fn check_size(size_bytes: usize) -> Result<(), Error> {
    if size_bytes > QUERY_BYTES_MAX {
        return Err(invalid(format!(
            "The query with its parameters is longer than {QUERY_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

fn check_pattern(pattern: &[u8]) -> Result<(), Error> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(invalid(format!(
            "An infix, pattern or fuzzy term is longer than {PATTERN_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

pub(super) fn check_indexes_empty(indexes_empty: bool) -> Result<(), Error> {
    let advice = "Use `INDEXEMPTY` in field creation in order to index and query for empty strings";
    indexes_empty.then_some(()).ok_or_else(|| invalid(advice))
}
