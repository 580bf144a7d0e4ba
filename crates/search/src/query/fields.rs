//! Clauses on one field that is not `TEXT`: tags, numbers, points and missing values.

use std::ops::Bound::{self, Excluded, Included};

use super::lexer::{Kind, Token, unescape};
use super::options::parse_number;
use super::parser::{Parser, check_indexes_empty};
use super::{Node, QueryOptions, Word, invalid, keyword, shown};
use crate::Error;
use crate::schema::{Field, FieldId, FieldKind, Schema};

/// The largest latitude that Redis accepts.
const LATITUDE_MAX: f64 = 85.051_128_78;

impl QueryOptions<'_> {
    /// The field of a clause that needs that type; `None` if the clause matches nothing. That is so for `NOINDEX`, and in dialect 1
    /// for a field that is unknown or has another type.
    pub(super) fn field<'s>(
        &self,
        schema: &'s Schema,
        name: &[u8],
        kind: &str,
    ) -> Result<Option<(FieldId, &'s Field)>, String> {
        match schema.field(name) {
            Some((id, field)) if type_name(field) == kind => {
                Ok(field.is_indexed.then_some((id, field)))
            }
            _ if self.is_dialect_1() => Ok(None),
            Some(_) => Err(format!("Expected a {kind} field")),
            None => Err("Unknown field".into()),
        }
    }

    /// The clause for the option `FILTER field min max`, or `GEOFILTER field longitude latitude radius unit`.
    pub(crate) fn filter(&self, values: &[&[u8]], schema: &Schema) -> Result<Node, Error> {
        let field = |name, kind| {
            self.field(schema, name, kind)
                .map_err(|problem| invalid(format!("{problem} '{}'", shown(name))))
        };
        match *values {
            [name, lower, upper] => {
                let bounds = (bound(lower, "lower")?, bound(upper, "upper")?);
                Ok(range(field(name, "NUMERIC")?, bounds))
            }
            [name, longitude, latitude, radius, unit] => {
                let numbers = [longitude, latitude, radius].map(parse_number);
                near(field(name, "GEO")?, numbers, unit)
            }
            _ => Err(invalid("Bad arguments for FILTER")),
        }
    }
}

impl<'q> Parser<'q> {
    /// `{a | b c}`.
    pub(super) fn tags(&mut self, name: Token<'q>) -> Result<Node, Error> {
        let field = self.field(name, "TAG")?;
        let keeps_case = field.is_some_and(|(_, field)| {
            matches!(
                field.kind,
                FieldKind::Tag {
                    is_case_sensitive: true,
                    ..
                }
            )
        });
        self.lexer.expect_symbol(b'{')?;
        let mut tags = vec![self.tag(keeps_case)?];
        while self.lexer.take(b'|') {
            tags.push(self.tag(keeps_case)?);
        }
        self.lexer.expect_symbol(b'}')?;
        let Some((id, field)) = field else {
            return Ok(Node::Nothing);
        };
        if tags.contains(&Word::Exact(Vec::new())) {
            check_indexes_empty(field.indexes_empty)?;
        }
        Ok(Node::Tags(id, tags))
    }

    /// Several words are one tag with single spaces between them, whatever separates them in the query.
    fn tag(&mut self, keeps_case: bool) -> Result<Word, Error> {
        self.count_clauses(1)?;
        let first = self.lexer.advance();
        let mut tag = self.word(first, keeps_case)?;
        while self.lexer.token.is_word() {
            let token = self.lexer.advance();
            let (Word::Exact(text), Word::Exact(more)) = (&mut tag, self.word(token, keeps_case)?)
            else {
                return Err(token.unexpected());
            };
            text.push(b' ');
            text.extend(more);
        }
        Ok(tag)
    }

    /// `[min max]`, `[number]`, `[longitude latitude radius unit]` or `[VECTOR_RANGE ...]`.
    pub(super) fn brackets(&mut self, name: Token<'q>) -> Result<Node, Error> {
        self.lexer.expect_symbol(b'[')?;
        let (first, is_dialect_1) = (self.lexer.token, self.options.is_dialect_1());
        let relations = ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"];
        if let Some(relation) = relations.iter().find(|word| first.is_keyword(word)) {
            return Err(invalid(format!(
                "{relation} is not supported: there are no GEOSHAPE fields"
            )));
        }
        let node = if first.is_keyword("VECTOR_RANGE") && !is_dialect_1 {
            self.vector_range(name)?
        } else {
            let lower = self.bound("lower")?;
            let is_single = self.lexer.token.kind == Kind::Symbol(b']') && !is_dialect_1;
            let upper = match lower {
                Included(_) if is_single => lower,
                _ => self.bound("upper")?,
            };
            match (lower, upper) {
                (Included(longitude), Included(latitude)) if self.lexer.token.is_word() => {
                    let numbers = [Some(longitude), Some(latitude), parse_number(self.value()?)];
                    let unit = self.value()?;
                    near(self.field(name, "GEO")?, numbers, unit)?
                }
                bounds => range(self.field(name, "NUMERIC")?, bounds),
            }
        };
        self.lexer.expect_symbol(b']')?;
        Ok(node)
    }

    /// `@field >= number` and its like.
    pub(super) fn comparison(&mut self, name: Token<'q>) -> Result<Node, Error> {
        let field = self.field(name, "NUMERIC")?;
        let operator = self.lexer.advance();
        let Included(number) = self.bound("numeric")? else {
            return Err(operator.unexpected());
        };
        let (least, most) = (Included(f64::NEG_INFINITY), Included(f64::INFINITY));
        let bounds = match operator.text {
            b"<" => (least, Excluded(number)),
            b"<=" => (least, Included(number)),
            b">" => (Excluded(number), most),
            b">=" => (Included(number), most),
            _ => (Included(number), Included(number)),
        };
        let node = range(field, bounds);
        Ok(if operator.text == b"!=" {
            Node::Not(Box::new(node))
        } else {
            node
        })
    }

    fn bound(&mut self, side: &str) -> Result<Bound<f64>, Error> {
        let is_excluded = self.lexer.take(b'(');
        let sign = if self.lexer.take(b'-') { -1.0 } else { 1.0 };
        let token = self.lexer.token;
        if !matches!(token.kind, Kind::Number | Kind::Parameter) {
            return Err(token.unexpected());
        }
        Ok(match bound(self.value()?, side)? {
            Included(number) if is_excluded => Excluded(sign * number),
            bound => bound.map(|number| sign * number),
        })
    }

    /// `ismissing(@field)`.
    pub(super) fn missing(&mut self) -> Result<Node, Error> {
        self.count_clauses(1)?;
        self.lexer.advance();
        self.lexer.expect_symbol(b'(')?;
        let name = self.lexer.expect(Kind::Field)?;
        self.lexer.expect_symbol(b')')?;
        match self.schema.field(&unescape(name.text)) {
            None => Err(name.error("Unknown field")),
            Some((_, field)) if !field.is_indexed => Ok(Node::Nothing),
            Some((id, field)) if field.indexes_missing => Ok(Node::Missing(id)),
            Some(_) => Err(invalid(format!(
                "'ismissing' requires field '{}' to be defined with 'INDEXMISSING'",
                shown(name.text)
            ))),
        }
    }
}

fn type_name(field: &Field) -> &'static str {
    match field.kind {
        FieldKind::Text { .. } => "TEXT",
        FieldKind::Tag { .. } => "TAG",
        FieldKind::Numeric => "NUMERIC",
        FieldKind::Geo => "GEO",
        FieldKind::Vector(_) => "VECTOR",
    }
}

fn bound(text: &[u8], side: &str) -> Result<Bound<f64>, Error> {
    let excluded = text.strip_prefix(b"(");
    let number = parse_number(excluded.unwrap_or(text))
        .filter(|number: &f64| !number.is_nan())
        .ok_or_else(|| invalid(format!("Bad {side} range: {}", shown(text))))?;
    Ok(if excluded.is_some() {
        Excluded(number)
    } else {
        Included(number)
    })
}

fn range(field: Option<(FieldId, &Field)>, (lower, upper): (Bound<f64>, Bound<f64>)) -> Node {
    field.map_or(Node::Nothing, |(id, _)| Node::Range(id, lower, upper))
}

fn near(
    field: Option<(FieldId, &Field)>,
    [longitude, latitude, radius]: [Option<f64>; 3],
    unit: &[u8],
) -> Result<Node, Error> {
    let unit_meters = match keyword(unit).as_str() {
        "M" => 1.0,
        "KM" => 1000.0,
        "MI" => 1609.34,
        "FT" => 0.3048,
        _ => return Err(invalid("Invalid GeoFilter unit")),
    };
    let center = longitude
        .zip(latitude)
        .filter(|(longitude, latitude)| longitude.abs() <= 180.0 && latitude.abs() <= LATITUDE_MAX)
        .ok_or_else(|| invalid("Invalid GeoFilter lat/lon"))?;
    let radius = radius
        .filter(|radius| *radius > 0.0)
        .ok_or_else(|| invalid("Invalid GeoFilter radius"))?;
    Ok(field.map_or(Node::Nothing, |(id, _)| {
        Node::Near(id, center, radius * unit_meters)
    }))
}
