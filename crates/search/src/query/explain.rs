//! Prints a query as a tree, in the style of Redis's `FT.EXPLAIN`.

use std::ops::Bound;

use super::{Node, Proximity, Query, VectorProbe, Word, shown};
use crate::schema::{FieldId, FieldKind, Schema};

/// The most fields that are named before a word, so that the reply stays in proportion to the query.
const NAMED_FIELDS_MAX: usize = 8;

impl Query {
    /// The reply of `FT.EXPLAIN`.
    pub fn explain(&self, schema: &Schema) -> String {
        let fields = schema.fields.iter();
        let texts =
            fields.filter(|field| field.is_indexed && matches!(field.kind, FieldKind::Text { .. }));
        let mut printer = Printer {
            query: self,
            schema,
            text_fields: texts.count(),
            depth: 0,
            out: String::new(),
        };
        let Some(knn) = &self.knn else {
            printer.node(&self.root);
            return printer.out;
        };
        let nearest = format!(
            "K={} nearest vectors {}",
            knn.count,
            printer.probe(&knn.probe)
        );
        if self.root == Node::All {
            printer.line(&format!("VECTOR {{{nearest}}}"));
        } else {
            printer.block("VECTOR {", |printer| printer.node(&self.root));
            printer.append(&format!(" => {{{nearest}}}"));
        }
        printer.out
    }
}

struct Printer<'p> {
    query: &'p Query,
    schema: &'p Schema,
    text_fields: usize,
    depth: usize,
    out: String,
}

impl Printer<'_> {
    fn node(&mut self, node: &Node) {
        match node {
            Node::All => self.line("<WILDCARD>"),
            Node::Nothing => self.line("<empty>"),
            Node::Word(fields, word) => self.word(&self.modifier(fields), word),
            Node::Tags(field, tags) => {
                self.block(&format!("TAG:@{} {{", self.name(*field)), |printer| {
                    tags.iter().for_each(|tag| printer.word("", tag));
                });
            }
            Node::Range(field, lower, upper) => {
                let (lower, above) = bound(*lower, f64::NEG_INFINITY);
                let (upper, below) = bound(*upper, f64::INFINITY);
                let name = self.name(*field);
                self.line(&format!(
                    "NUMERIC {{{lower:.6} {above} @{name} {below} {upper:.6}}}"
                ));
            }
            Node::Near(field, (longitude, latitude), meters) => {
                let name = self.name(*field);
                self.line(&format!(
                    "GEO {name}:{{{longitude:.6},{latitude:.6} --> {meters:.6} m}}"
                ));
            }
            Node::VectorRange(probe, radius) => {
                let probe = self.probe(probe);
                self.line(&format!(
                    "VECTOR {{Vectors that are within {radius} distance radius {probe}}}"
                ));
            }
            Node::Missing(field) => self.line(&format!("ISMISSING{{{}}}", self.name(*field))),
            Node::And(
                nodes,
                Some(Proximity {
                    slop: Some(0),
                    is_in_order: true,
                }),
            ) => self.list("EXACT {", nodes),
            Node::And(nodes, proximity) => {
                self.list("INTERSECT {", nodes);
                if let Some(Proximity { slop, is_in_order }) = proximity {
                    let slop = slop.map_or(-1, i64::from);
                    self.append(&format!(
                        " => {{ $slop: {slop}; $inorder: {is_in_order}; }}"
                    ));
                }
            }
            Node::Or(nodes) => self.list("UNION {", nodes),
            Node::Not(node) => self.block("NOT{", |printer| printer.node(node)),
            Node::Optional(node) => self.block("OPTIONAL{", |printer| printer.node(node)),
            Node::Weighted(weight, node) => {
                self.node(node);
                self.append(&format!(" => {{ $weight: {weight}; }}"));
            }
        }
    }

    fn word(&mut self, modifier: &str, word: &Word) {
        let (before, text, after) = match word {
            Word::Exact(term) if term.is_empty() => ("\"", term, "\""),
            Word::Exact(term) => ("", term, ""),
            Word::Sound(code) => ("<", code, "(expanded)"),
            Word::Prefix(part) => ("PREFIX{", part, "*}"),
            Word::Suffix(part) => ("SUFFIX{*", part, "}"),
            Word::Infix(part) => ("INFIX{*", part, "*}"),
            Word::Pattern(pattern) => ("WILDCARD{", pattern, "}"),
            Word::Fuzzy(term, _) => ("FUZZY{", term, "}"),
            Word::Stemmed(term, stem) => {
                let (term, stem) = (shown(term), shown(stem));
                return self.block(&format!("{modifier}UNION {{"), |printer| {
                    printer.line(&format!("{modifier}{term}"));
                    printer.line(&format!("{modifier}+{stem}(expanded)"));
                    if stem != term {
                        printer.line(&format!("{modifier}{stem}(expanded)"));
                    }
                });
            }
        };
        self.line(&format!("{modifier}{before}{}{after}", shown(text)));
    }

    fn modifier(&self, fields: &[FieldId]) -> String {
        if fields.len() == self.text_fields {
            return String::new();
        }
        let names = fields
            .iter()
            .take(NAMED_FIELDS_MAX)
            .map(|field| self.name(*field));
        let more = if fields.len() > NAMED_FIELDS_MAX {
            "|..."
        } else {
            ""
        };
        format!("@{}{more}:", names.collect::<Vec<_>>().join("|"))
    }

    fn probe(&self, probe: &VectorProbe) -> String {
        let name = probe
            .yields
            .and_then(|at| self.query.distance_names.get(at));
        let yields = name.map(|name| format!(", yields distance as `{}`", shown(name)));
        let (field, yields) = (self.name(probe.field), yields.unwrap_or_default());
        format!("in vector index associated with field @{field}{yields}")
    }

    fn name(&self, field: FieldId) -> String {
        let field = self.schema.fields.get(usize::from(field));
        field.map(|field| shown(&field.name)).unwrap_or_default()
    }

    fn list(&mut self, head: &str, nodes: &[Node]) {
        self.block(head, |printer| {
            nodes.iter().for_each(|node| printer.node(node));
        });
    }

    fn block(&mut self, head: &str, body: impl FnOnce(&mut Self)) {
        self.line(head);
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.line("}");
    }

    fn line(&mut self, text: &str) {
        self.out.extend([&"  ".repeat(self.depth), text, "\n"]);
    }

    /// Continues the last line.
    fn append(&mut self, text: &str) {
        self.out.pop();
        self.out.extend([text, "\n"]);
    }
}

fn bound(bound: Bound<f64>, unbounded: f64) -> (f64, &'static str) {
    match bound {
        Bound::Included(number) => (number, "<="),
        Bound::Excluded(number) => (number, "<"),
        Bound::Unbounded => (unbounded, "<="),
    }
}
