//! Vector clauses, and the attributes of all clauses: `=>{$name: value; ...}`.
//!
//! `BATCH_SIZE`, `HYBRID_POLICY BATCHES` and `EPSILON` are hints. They are checked as in Redis, and change no result.

use vectors::Element;

use super::lexer::{Kind, Token};
use super::options::parse_number;
use super::parser::{Parsed, Parser};
use super::{Knn, Node, Proximity, VectorProbe, Word, invalid, keyword, shown};
use crate::Error;
use crate::request::RESULTS_MAX;
use crate::schema::{FieldKind, VectorField};

/// The most distances that a query yields. Every hit has an entry for each.
pub const DISTANCES_MAX: usize = 64;

/// A name and its value.
type Attribute<'q> = (&'q [u8], &'q [u8]);

const NOT_HYBRID: &str = "hybrid query attributes were sent for a non-hybrid query";

impl<'q> Parser<'q> {
    fn attributes(&mut self) -> Result<Vec<Attribute<'q>>, Error> {
        self.lexer.expect(Kind::Arrow)?;
        self.lexer.expect_symbol(b'{')?;
        let mut attributes = Vec::new();
        while self.lexer.token.kind == Kind::Parameter {
            self.count_clauses(1)?;
            let name = self.lexer.expect(Kind::Parameter)?.text;
            self.lexer.expect_symbol(b':')?;
            attributes.push((name, self.value()?));
            if !self.lexer.take(b';') {
                break;
            }
        }
        self.lexer.expect_symbol(b'}')?;
        Ok(attributes)
    }

    /// Reads the attributes that follow a clause, and applies them. As in Redis, only intersections have a use for `$slop` and `$inorder`.
    pub(super) fn with_attributes(&mut self, node: Option<Node>) -> Parsed {
        let (mut weight, mut node) = match node {
            Some(Node::Weighted(weight, node)) => (Some(weight), Some(*node)),
            node => (None, node),
        };
        let (mut slop, mut is_in_order) = (None, None);
        for attribute @ (name, value) in self.attributes()? {
            let bad = || bad_value(attribute);
            match (keyword(name).as_str(), &mut node) {
                ("WEIGHT", _) => {
                    let number =
                        parse_number(value).filter(|number| (0.0..=f64::MAX).contains(number));
                    weight = Some(number.ok_or_else(bad)?);
                }
                ("SLOP", _) => {
                    let number = parse_number::<i32>(value).filter(|number| *number >= -1);
                    slop = Some(u32::try_from(number.ok_or_else(bad)?).ok());
                }
                ("INORDER", _) => is_in_order = Some(boolean(value).ok_or_else(bad)?),
                ("PHONETIC", node) => {
                    let is_wanted = boolean(value).ok_or_else(bad)?;
                    let lacks_sounds =
                        (node.as_mut()).is_some_and(|it| !keep_sounds(it, is_wanted));
                    if is_wanted && lacks_sounds {
                        return Err(invalid(
                            "field does not support phonetics: $phonetic needs a plain word in a PHONETIC field, and no VERBATIM",
                        ));
                    }
                }
                (_, Some(Node::VectorRange(probe, _))) => self.range_attribute(probe, attribute)?,
                // A range on a `NOINDEX` field.
                ("YIELD_DISTANCE_AS" | "EPSILON", Some(Node::Nothing)) => {}
                _ => return Err(invalid(format!("Invalid attribute {}", shown(name)))),
            }
        }
        if let Some(Node::And(_, proximity @ None)) = &mut node
            && (slop.is_some() || is_in_order.is_some())
        {
            *proximity = Some(Proximity {
                slop: slop.unwrap_or(self.options.slop),
                is_in_order: is_in_order.unwrap_or(self.options.is_in_order),
            });
        }
        Ok(node.map(|node| match weight {
            Some(weight) => Node::Weighted(weight, Box::new(node)),
            None => node,
        }))
    }

    /// `VECTOR_RANGE radius $vector`.
    pub(super) fn vector_range(&mut self, name: Token<'q>) -> Result<Node, Error> {
        self.lexer.advance();
        let text = self.value()?;
        let radius = parse_number::<f64>(text)
            .filter(|radius| !radius.is_nan())
            .ok_or_else(|| bad_value((b"radius", text)))?;
        if radius < 0.0 {
            let problem = format!("negative radius ({radius}) given in a range query");
            return Err(bad_query(&problem));
        }
        let probe = self.probe(name)?;
        Ok(probe.map_or(Node::Nothing, |(probe, _)| Node::VectorRange(probe, radius)))
    }

    fn range_attribute(
        &mut self,
        probe: &mut VectorProbe,
        attribute @ (name, value): Attribute<'_>,
    ) -> Result<(), Error> {
        let kind = &self.schema.fields[usize::from(probe.field)].kind;
        let has_graph = matches!(kind, FieldKind::Vector(field) if field.graph.is_some());
        match keyword(name).as_str() {
            "YIELD_DISTANCE_AS" => self.yield_distance(probe, value),
            "EPSILON" if has_graph => match parse_number::<f64>(value) {
                Some(epsilon) if epsilon > 0.0 => Ok(()),
                _ => Err(bad_value(attribute)),
            },
            "HYBRID_POLICY" | "BATCH_SIZE" => Err(bad_parameters(NOT_HYBRID)),
            _ => Err(bad_option(name)),
        }
    }

    /// `=>[KNN count @field $vector name value ...]` with its attributes; `None` for a `NOINDEX` field.
    pub(super) fn knn(&mut self, has_filter: bool) -> Result<Option<Knn>, Error> {
        self.lexer.expect(Kind::Arrow)?;
        self.lexer.expect_symbol(b'[')?;
        let first = self.lexer.advance();
        if !first.is_keyword("KNN") {
            return Err(first.unexpected());
        }
        if self.lexer.token.kind != Kind::Parameter && self.lexer.token.text.starts_with(b"-") {
            return Err(self.lexer.token.unexpected());
        }
        let count = count_of((b"K", self.value()?), 0)?;
        let name = self.lexer.expect(Kind::Field)?;
        let probe = self.probe(name)?;
        let mut attributes = Vec::new();
        while !self.lexer.take(b']') {
            self.count_clauses(1)?;
            attributes.push((self.lexer.expect(Kind::Term)?.text, self.value()?));
        }
        if self.lexer.token.kind == Kind::Arrow {
            attributes.extend(self.attributes()?);
        }
        let Some((mut probe, field)) = probe else {
            return Ok(None);
        };
        let (mut ef, mut batch_size, mut is_exact) = (None, None, false);
        for attribute @ (name, value) in attributes {
            match keyword(name).as_str() {
                "AS" | "YIELD_DISTANCE_AS" => self.yield_distance(&mut probe, value)?,
                "EF_RUNTIME" if field.graph.is_some() => ef = Some(count_of(attribute, 1)?),
                "HYBRID_POLICY" | "BATCH_SIZE" if !has_filter => {
                    return Err(bad_parameters(NOT_HYBRID));
                }
                "BATCH_SIZE" => batch_size = Some(count_of(attribute, 1)?),
                "HYBRID_POLICY" => {
                    is_exact = match keyword(value).as_str() {
                        "ADHOC_BF" => true,
                        "BATCHES" => false,
                        _ => return Err(bad_parameters("invalid hybrid policy was given")),
                    };
                }
                _ => return Err(bad_option(name)),
            }
        }
        if is_exact && ef.or(batch_size).is_some() {
            let option = if ef.is_some() {
                "EF_RUNTIME"
            } else {
                "batch size"
            };
            return Err(bad_parameters(&format!(
                "'{option}' is irrelevant for 'ADHOC_BF' policy"
            )));
        }
        if probe.yields.is_none() {
            let name = &self.schema.fields[usize::from(probe.field)].name;
            self.yield_distance(&mut probe, &[b"__", &name[..], b"_score"].concat())?;
        }
        Ok(Some(Knn {
            probe,
            count,
            ef: ef.unwrap_or(field.ef_runtime),
            is_exact,
        }))
    }

    /// Takes the parameter with the vector for a field.
    fn probe(&mut self, name: Token<'q>) -> Result<Option<(VectorProbe, VectorField)>, Error> {
        if self.lexer.token.kind != Kind::Parameter {
            return Err(self.lexer.token.unexpected());
        }
        let blob = self.value()?;
        let field = self
            .field(name, "VECTOR")?
            .map(|(id, field)| (id, &field.kind));
        let Some((id, &FieldKind::Vector(field))) = field else {
            return Ok(None);
        };
        let (given, expected) = (blob.len(), field.dimensions * field.element.size_bytes());
        if given != expected {
            return Err(bad_query(&format!(
                "query vector blob size ({given}) does not match index's expected size ({expected})."
            )));
        }
        let vector = field.element.decode(blob, field.dimensions);
        let probe = VectorProbe {
            field: id,
            vector: vector
                .ok_or_else(|| bad_query("an element of the query vector is not finite"))?,
            yields: None,
        };
        Ok(Some((probe, field)))
    }

    fn yield_distance(&mut self, probe: &mut VectorProbe, name: &[u8]) -> Result<(), Error> {
        let (names, text) = (&mut self.distance_names, shown(name));
        let problem = if let Some(earlier) = probe.yields {
            let earlier = shown(&names[earlier]);
            format!("Distance field was specified twice for vector query: {earlier} and {text}")
        } else if self.schema.field(name).is_some() {
            format!("Property `{text}` already exists in schema")
        } else if names.iter().any(|other| other == name) {
            format!("Property `{text}` specified more than once")
        } else if names.len() == DISTANCES_MAX {
            format!("The query yields more than {DISTANCES_MAX} distances")
        } else {
            probe.yields = Some(names.len());
            names.push(name.to_vec());
            let kind = &self.schema.fields[usize::from(probe.field)].kind;
            if matches!(kind, FieldKind::Vector(it) if it.element == Element::Float64) {
                self.double_distances.extend(probe.yields);
            }
            return Ok(());
        };
        Err(invalid(problem))
    }
}

/// Returns whether a clause matches words by their sound, and ends that unless it is wanted.
fn keep_sounds(node: &mut Node, is_wanted: bool) -> bool {
    match node {
        Node::Word(_, Word::Sound(_)) => {
            if !is_wanted {
                *node = Node::Nothing;
            }
            true
        }
        Node::And(nodes, _) | Node::Or(nodes) => {
            (nodes.iter_mut()).fold(false, |any, node| keep_sounds(node, is_wanted) | any)
        }
        Node::Not(node) | Node::Optional(node) | Node::Weighted(_, node) => {
            keep_sounds(node, is_wanted)
        }
        _ => false,
    }
}

fn boolean(text: &[u8]) -> Option<bool> {
    match keyword(text).as_str() {
        "TRUE" | "1" => Some(true),
        "FALSE" | "0" => Some(false),
        _ => None,
    }
}

fn count_of((name, value): Attribute<'_>, least: usize) -> Result<usize, Error> {
    let count = parse_number(value).filter(|count| (least..=RESULTS_MAX).contains(count));
    count.ok_or_else(|| {
        let name = shown(name);
        bad_parameters(&format!(
            "Invalid value was given: {name} must be an integer from {least} to {RESULTS_MAX}"
        ))
    })
}

fn bad_value((name, value): Attribute<'_>) -> Error {
    invalid(format!(
        "Invalid value ({}) for `{}`",
        shown(value),
        shown(name)
    ))
}

fn bad_option(name: &[u8]) -> Error {
    bad_parameters(&format!("Invalid option {}", shown(name)))
}

fn bad_parameters(problem: &str) -> Error {
    invalid(format!(
        "Error parsing vector similarity parameters: {problem}"
    ))
}

fn bad_query(problem: &str) -> Error {
    invalid(format!("Error parsing vector similarity query: {problem}"))
}
