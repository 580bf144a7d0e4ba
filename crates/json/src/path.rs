//! Paths in Redis's dialect of JSONPath, and legacy paths, which lack the leading `$`.

mod parse;
mod pattern;
mod select;

use self::select::Search;
use crate::document::{Kind, Name, Node, Step, View};
use crate::limits::{Error, Work};

/// The steps from the root to a value.
pub type Location = Vec<Step>;

/// A parsed path.
pub struct Path(Vec<Segment>);

enum Segment {
    Member(Name),
    /// A negative index counts from the end, and stops at the first element.
    Element(i64),
    /// The start, the end and the stride.
    Slice(i64, i64, usize),
    Wildcard,
    Filter(Box<Filter>),
    Union(Vec<Segment>),
    /// The value and all arrays and objects in it, parents first. Another segment follows.
    Descendants,
}

enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Exists(Operand),
    /// It holds if it does for any pair of the operands' values; but `!=` is the opposite of `==`.
    Compare(Operand, Comparison, Operand),
}

enum Operand {
    Literal(Node),
    Current(Vec<Segment>),
    Root(Vec<Segment>),
}

#[derive(Clone, Copy, PartialEq)]
enum Comparison {
    Equal,
    Unequal,
    Less,
    AtMost,
    Greater,
    AtLeast,
    Matches,
}

impl Segment {
    /// Whether it has a filter with an operand that starts at the root.
    fn reads_root(&self) -> bool {
        match self {
            Segment::Filter(filter) => filter.reads_root(),
            Segment::Union(parts) => parts.iter().any(Segment::reads_root),
            _ => false,
        }
    }
}

impl Filter {
    fn reads_root(&self) -> bool {
        let reads = |operand: &Operand| match operand {
            Operand::Literal(_) => false,
            Operand::Current(segments) => segments.iter().any(Segment::reads_root),
            Operand::Root(_) => true,
        };
        match self {
            Filter::Any(parts) | Filter::All(parts) => parts.iter().any(Filter::reads_root),
            Filter::Exists(operand) => reads(operand),
            Filter::Compare(left, _, right) => reads(left) || reads(right),
        }
    }
}

fn is_definite(segments: &[Segment]) -> bool {
    (segments.iter()).all(|it| matches!(it, Segment::Member(_) | Segment::Element(_)))
}

impl Path {
    /// Parses a path of either syntax.
    #[inline]
    pub fn parse(text: &str) -> Result<Path, Error> {
        match Path::is_root(text.as_bytes()) {
            true => Ok(Path(Vec::new())),
            false => parse::path(text).map(Path),
        }
    }

    /// Whether a text is the path of the whole document.
    #[inline]
    pub fn is_root(text: &[u8]) -> bool {
        matches!(text, b"$" | b".")
    }

    /// Whether a text, valid or not, has the legacy syntax.
    #[inline]
    pub fn is_legacy(text: &[u8]) -> bool {
        !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..])
    }

    /// Whether it names one location, by single names and indexes.
    pub fn is_definite(&self) -> bool {
        is_definite(&self.0)
    }

    /// The path of the parent and the name, if it ends with a single name.
    pub fn into_parent(mut self) -> Option<(Path, Name)> {
        match self.0.pop()? {
            Segment::Member(name) => Some((self, name)),
            _ => None,
        }
    }

    /// The number of its segments.
    pub fn segments(&self) -> usize {
        self.0.len()
    }

    /// False only if its matches stay the same when the value at a location is replaced, or is added or removed as a member.
    pub fn may_read(&self, location: &[Step]) -> bool {
        for (segment, step) in self.0.iter().zip(location) {
            let selects = match (segment, step) {
                (Segment::Filter(_) | Segment::Union(_) | Segment::Descendants, _) => return true,
                (Segment::Wildcard, _) | (Segment::Slice(..), Step::Element(_)) => true,
                (Segment::Member(name), Step::Member(other)) => name == other,
                (Segment::Element(index), Step::Element(at)) => *index < 0 || *index == *at as i64,
                _ => false,
            };
            if !selects {
                return self.0.iter().any(Segment::reads_root);
            }
        }
        true
    }

    /// Whether it is the path of the value at a location, or of all its children.
    pub fn names_or_spreads(&self, location: &[Step]) -> bool {
        let own = self.spread().unwrap_or(&self.0);
        own.len() == location.len()
            && own.iter().zip(location).all(|pair| match pair {
                (Segment::Member(name), Step::Member(other)) => name == other,
                (Segment::Element(index), Step::Element(at)) => *index == *at as i64,
                _ => false,
            })
    }

    /// The segments before a final wildcard.
    fn spread(&self) -> Option<&[Segment]> {
        match &self.0[..] {
            [own @ .., Segment::Wildcard] => Some(own),
            _ => None,
        }
    }

    /// The array whose elements it matches, if it is a definite path followed by a wildcard.
    pub fn spread_array<'a>(
        &self,
        root: View<'a>,
        work: &mut Work,
    ) -> Result<Option<View<'a>>, Error> {
        let Some(own) = self.spread().filter(|own| is_definite(own)) else {
            return Ok(None);
        };
        let (_, mut values) = Search::run(own, root, false, work)?;
        Ok(values.pop().filter(|it| it.kind() == Kind::Array))
    }

    /// The most steps that paths with that many segments together take in a document of `text_bytes`, if they took `steps` before
    /// changes that none of them [may read](Path::may_read).
    pub fn steps_after_changes(steps: usize, segments: usize, text_bytes: usize) -> usize {
        // Only the scans of the arrays and objects on the way to a change differ. Each took at least two visits, and takes at most three
        // more as a tree. As texts, those of one segment do not overlap.
        steps * 5 / 2 + segments * text_bytes / 4
    }

    /// The values that it matches.
    pub fn select<'a>(&self, root: View<'a>, work: &mut Work) -> Result<Vec<View<'a>>, Error> {
        Search::run(&self.0, root, false, work).map(|(_, values)| values)
    }

    /// The same with their locations.
    pub fn locate<'a>(
        &self,
        root: View<'a>,
        work: &mut Work,
    ) -> Result<Vec<(Location, View<'a>)>, Error> {
        let (locations, values) = Search::run(&self.0, root, true, work)?;
        Ok(locations.into_iter().zip(values).collect())
    }
}
