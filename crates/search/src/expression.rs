//! The expressions of `APPLY` and `FILTER`, and their evaluation.
//!
//! From the loosest to the tightest, the operators are `||`, `&&`, `!`, the comparisons, `+ -`, `* / %`, `^` and the signs.
//! Only `^` groups from the right. `&&`, `||` and `case` evaluate no more operands than they need.

mod functions;
mod parser;
#[cfg(test)]
mod tests;
mod time;

use std::borrow::Cow;
use std::cmp::Ordering;

use self::functions::Function;
use crate::{Error, Value, Work};

/// The longest text of an expression.
pub const TEXT_BYTES_MAX: usize = 256 << 10;
/// The most parentheses, calls and operators within each other. A chain such as `a || b || c` counts once.
pub const DEPTH_MAX: usize = 128;
/// The most properties of an expression, and of the rows of an aggregation.
pub const PROPERTIES_MAX: usize = 1024;
/// The most memory that the result of a function may take.
pub const RESULT_BYTES_MAX: usize = 4 << 20;
/// The longest format of `timefmt` and `parsetime`.
pub const TIME_FORMAT_BYTES_MAX: usize = 1024;
/// The most [`Work`] that one document or row may take, because its caller cannot pause meanwhile.
pub const ROW_STEPS_MAX: u64 = 4_000_000;

/// The property that `matched_terms` reads. No client can name it.
pub(crate) const MATCHED_TERMS: &[u8] = b"";
/// The most terms that it returns.
pub(crate) const MATCHED_TERMS_MAX: usize = 100;

/// A parsed expression.
#[derive(Clone, Debug)]
pub struct Expression {
    root: Node,
    properties: Vec<Vec<u8>>,
}

#[derive(Clone, Debug)]
enum Node {
    Literal(Value),
    /// A position in [`Expression::properties`].
    Property(usize),
    Not(Box<Node>),
    /// Applied from left to right. It is flat, so that a long chain needs no deep recursion.
    Chain(Box<Node>, Vec<(Operator, Node)>),
    Call(Function, Vec<Node>),
}

#[derive(Clone, Copy, Debug)]
enum Operator {
    Or,
    And,
    /// Whether it is true for equal operands.
    Equality(bool),
    Order(fn(Ordering) -> bool),
    Arithmetic(fn(f64, f64) -> f64),
}

impl Expression {
    /// # Errors
    /// It is invalid, or too large.
    pub fn parse(text: &[u8]) -> Result<Expression, Error> {
        parser::parse(text)
    }

    /// The names of the properties that it reads, without `@`. Each comes once.
    pub fn properties(&self) -> &[Vec<u8>] {
        &self.properties
    }

    /// Whether it is true as the `FILTER` of an index. There, a condition with a missing operand, or one of the wrong type, is false.
    /// `property` takes a position in [`Expression::properties`], and returns null for a missing one.
    ///
    /// # Errors
    /// It takes more than [`ROW_STEPS_MAX`].
    pub fn holds<'v>(&self, property: &dyn Fn(usize) -> &'v Value) -> Result<bool, Error> {
        let mut evaluation = Evaluation {
            names: &self.properties,
            property: &|at| Some(property(at)).filter(|value| **value != Value::Null),
            is_lenient: true,
            work: &mut Work::within(ROW_STEPS_MAX),
        };
        evaluation.is_true(&self.root)
    }

    /// Visits the position of each property whose [numeral](Value::Numeral) may give another result than its number, although that is
    /// below 2^53.
    pub(crate) fn visit_spelled(&self, visit: &mut dyn FnMut(usize)) {
        self.root.visit_spelled(true, visit);
    }

    /// Its value. Only `exists` may read a property that is `None`.
    pub(crate) fn evaluate<'v>(
        &self,
        property: &dyn Fn(usize) -> Option<&'v Value>,
        work: &mut Work,
    ) -> Result<Value, Error> {
        let mut evaluation = Evaluation {
            names: &self.properties,
            property: &|at| property(at),
            is_lenient: false,
            work,
        };
        evaluation.value(&self.root).map(Cow::into_owned)
    }
}

impl Node {
    /// `is_spelled` is whether the text of its own value is used.
    fn visit_spelled(&self, is_spelled: bool, visit: &mut dyn FnMut(usize)) {
        match self {
            Node::Property(at) if is_spelled => visit(*at),
            Node::Literal(_) | Node::Property(_) => {}
            Node::Not(operand) => operand.visit_spelled(false, visit),
            Node::Chain(first, rest) => {
                first.visit_spelled(false, visit);
                rest.iter().for_each(|it| it.1.visit_spelled(false, visit));
            }
            Node::Call(function, args) => {
                let uses_texts = matches!(function, Function::Case | Function::Other(_));
                (args.iter()).for_each(|it| it.visit_spelled(uses_texts, visit));
            }
        }
    }
}

type Evaluated<'e> = Result<Cow<'e, Value>, Error>;

struct Evaluation<'e, 'w> {
    names: &'e [Vec<u8>],
    property: &'e dyn Fn(usize) -> Option<&'e Value>,
    /// See [`Expression::holds`].
    is_lenient: bool,
    work: &'w mut Work,
}

impl<'e> Evaluation<'e, '_> {
    /// Also spends the steps for one pass over the value.
    fn value(&mut self, node: &'e Node) -> Evaluated<'e> {
        let value = match node {
            Node::Literal(value) => Cow::Borrowed(value),
            Node::Property(at) => Cow::Borrowed((self.property)(*at).ok_or_else(|| {
                Error::Invalid(format!(
                    "Could not find the value for a parameter name, consider using EXISTS if applicable for {}",
                    excerpt(&self.names[*at])
                ))
            })?),
            Node::Not(operand) => Cow::Owned(truth(!self.is_true(operand)?)),
            Node::Chain(first, rest) => {
                let mut value = self.value(first);
                for (operator, operand) in rest {
                    value = self.operate(value, *operator, operand).map(Cow::Owned);
                }
                value?
            }
            Node::Call(function, args) => self.call(*function, args)?,
        };
        self.work.spend(value.memory_bytes() as u64 / 16)?;
        Ok(value)
    }

    fn is_true(&mut self, node: &'e Node) -> Result<bool, Error> {
        let value = self.value(node);
        self.condition(value)
    }

    fn condition(&self, value: Evaluated<'e>) -> Result<bool, Error> {
        match value {
            Err(Error::Invalid(_)) if self.is_lenient => Ok(false),
            value => Ok(is_true(&*value?)),
        }
    }

    fn operate(
        &mut self,
        left: Evaluated<'e>,
        operator: Operator,
        right: &'e Node,
    ) -> Result<Value, Error> {
        self.work.spend(1)?;
        Ok(match operator {
            Operator::Or => truth(self.condition(left)? || self.is_true(right)?),
            Operator::And => truth(self.condition(left)? && self.is_true(right)?),
            Operator::Equality(if_equal) => {
                let order = order(&*left?, &*self.value(right)?);
                truth(matches!(order, Ok(Some(Ordering::Equal))) == if_equal)
            }
            Operator::Order(accepts) => {
                truth(order(&*left?, &*self.value(right)?)?.is_some_and(accepts))
            }
            Operator::Arithmetic(apply) => {
                Value::Number(apply(number(&*left?)?, number(&*self.value(right)?)?))
            }
        })
    }

    fn call(&mut self, function: Function, args: &'e [Node]) -> Evaluated<'e> {
        Ok(Cow::Owned(match (function, args) {
            (Function::Exists, [Node::Property(at)]) => {
                truth((self.property)(*at).is_some_and(|value| *value != Value::Null))
            }
            (Function::Case, [condition, then, otherwise]) => {
                let chosen = if self.is_true(condition)? {
                    then
                } else {
                    otherwise
                };
                return self.value(chosen);
            }
            _ => {
                let args = args.iter().map(|arg| self.value(arg));
                let args = args.collect::<Result<Vec<_>, _>>()?;
                function.call(&args, self.work)?
            }
        }))
    }
}

/// Whether a `FILTER` accepts it: it is neither null, 0 nor empty.
pub(crate) fn is_true(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Number(number) | Value::Numeral(number, _) => *number != 0.0,
        Value::Text(text) => !text.is_empty(),
        Value::List(items) => !items.is_empty(),
    }
}

fn truth(is_true: bool) -> Value {
    Value::Number(is_true.into())
}

fn number(value: &Value) -> Result<f64, Error> {
    value.to_number().ok_or_else(|| {
        let text = excerpt(&value.to_text().unwrap_or_default());
        Error::Invalid(format!("Could not convert value to a number: '{text}'"))
    })
}

/// Unlike in a sort, null comes first, a text is converted if the other operand is a number, and NaN has no order.
fn order(left: &Value, right: &Value) -> Result<Option<Ordering>, Error> {
    Ok(match (left, right) {
        (Value::Null, _) | (_, Value::Null) => Some(right.compare(left)),
        _ if left.number().or(right.number()).is_some() => {
            let (one, other) = (number(left)?, number(right)?);
            (one.partial_cmp(&other)).map(|it| it.then_with(|| left.break_tie(right, one)))
        }
        _ => Some(left.compare(right)),
    })
}

/// The start of a client's text, fit for the single line of an error.
pub(crate) fn excerpt(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(64)]).replace(char::is_control, " ")
}
