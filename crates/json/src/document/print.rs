//! Prints values as JSON text, within a limit.

use std::borrow::Cow;

use super::{Kind, Seen, View};
use crate::limits::{Error, Work};
use crate::text;

/// The white space of printed text. The default is none.
#[derive(Clone, Copy, Default)]
pub struct Style<'s> {
    /// Stands before a line, once for each level.
    pub indent: &'s str,
    /// Ends a line.
    pub newline: &'s str,
    /// Follows the colon after a name.
    pub space: &'s str,
}

impl Style<'_> {
    /// Whether it has no white space.
    #[inline]
    pub fn is_compact(&self) -> bool {
        self.indent.is_empty() && self.newline.is_empty() && self.space.is_empty()
    }
}

/// Builds a text. Beyond its limit, its methods fail with [`Error::NoMemory`].
pub struct Printer<'s> {
    out: String,
    style: Style<'s>,
    depth: usize,
    limit_bytes: usize,
}

type Printed = Result<(), Error>;

impl<'s> Printer<'s> {
    /// Begins a text.
    pub fn new(style: Style<'s>, limit_bytes: usize) -> Printer<'s> {
        Printer {
            out: String::new(),
            style,
            depth: 0,
            limit_bytes,
        }
    }

    /// The text.
    pub fn finish(self) -> String {
        self.out
    }

    #[inline(always)]
    fn push(&mut self, text: &str) -> Printed {
        if self.out.len() + text.len() > self.limit_bytes {
            return Err(Error::NoMemory);
        }
        // Punctuation and white space are too short for a call of `memcpy`.
        match *text.as_bytes() {
            [] => {}
            [byte @ ..0x80] => self.out.push(byte.into()),
            _ => self.out.push_str(text),
        }
        Ok(())
    }

    #[inline(always)]
    fn line(&mut self) -> Printed {
        if self.style.indent.is_empty() && self.style.newline.is_empty() {
            return Ok(());
        }
        self.push(self.style.newline)?;
        (0..self.depth).try_for_each(|_| self.push(self.style.indent))
    }

    /// Prints an array or an object, each of whose children `print` prints.
    pub fn container<T>(
        &mut self,
        kind: Kind,
        children: impl IntoIterator<Item = T>,
        mut print: impl FnMut(&mut Self, T) -> Printed,
    ) -> Printed {
        self.push(if kind == Kind::Array { "[" } else { "{" })?;
        self.depth += 1;
        let mut has_children = false;
        for child in children {
            if std::mem::replace(&mut has_children, true) {
                self.push(",")?;
            }
            self.line()?;
            print(self, child)?;
        }
        self.depth -= 1;
        if has_children {
            self.line()?;
        }
        self.push(if kind == Kind::Array { "]" } else { "}" })
    }

    /// Prints the name of a member.
    pub fn name(&mut self, name: &str) -> Printed {
        self.escaped_name(&text::escape(name))
    }

    fn escaped_name(&mut self, name: &str) -> Printed {
        self.push("\"")?;
        self.push(name)?;
        self.push("\":")?;
        self.push(self.style.space)
    }

    /// Prints a value.
    #[inline]
    pub fn value(&mut self, view: View<'_>, work: &mut Work) -> Printed {
        let size = view.size();
        work.spend(match self.style.is_compact() {
            true => Work::VISIT * size.nodes + size.text_bytes / 64,
            false => Work::VISIT + 2 * size.text_bytes,
        })?;
        self.out
            .reserve((size.text_bytes + 1).min(self.limit_bytes - self.out.len()));
        self.print(view)
    }

    #[inline(always)]
    fn print(&mut self, view: View<'_>) -> Printed {
        match (view.0, view.kind()) {
            (Seen::Text(text), kind)
                if self.style.is_compact() || !matches!(kind, Kind::Array | Kind::Object) =>
            {
                self.push(text)
            }
            (Seen::Long(string), _) => self.push(&string.text),
            (Seen::Float(number, _), _) => self.push(ryu::Buffer::new().format_finite(number)),
            (_, kind) => self.children(view, kind),
        }
    }

    fn children(&mut self, view: View<'_>, kind: Kind) -> Printed {
        self.container(kind, view.children(), |printer, child| {
            if kind == Kind::Object {
                printer.escaped_name(child.escaped)?;
            }
            match child.value.0 {
                Seen::Float(number, Some(precision)) => {
                    printer.push(precision.print(number, &mut ryu::Buffer::new()))
                }
                _ => printer.print(child.value),
            }
        })
    }
}

impl<'a> View<'a> {
    /// Its compact text, if it is stored so.
    #[inline]
    pub fn as_text(self) -> Option<&'a str> {
        match self.0 {
            Seen::Text(text) => Some(text),
            Seen::Long(string) => Some(&string.text),
            _ => None,
        }
    }

    /// Its compact text.
    pub fn to_text(self) -> Cow<'a, str> {
        if let Some(text) = self.as_text() {
            return text.into();
        }
        let mut printer = Printer::new(Style::default(), usize::MAX);
        let printed = printer.value(self, &mut Work::within(usize::MAX));
        printed.expect("there is no limit");
        printer.out.into()
    }
}
