//! The argument tree that `COMMAND DOCS` returns, parsed from a command's [`Spec::syntax`](super::Spec::syntax).
//!
//! Upper-case words and symbols are literal tokens. A token and the words up to the next token form one argument. `[...]` is optional, `|`
//! separates choices, and `<...>` encloses a required choice or groups words into one argument. `key value [key value ...]` repeats the
//! words before the brackets, and `<A | B> ...` is one or more choices.

/// A node of the argument tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Argument {
    /// The name that `COMMAND DOCS` shows.
    pub name: String,
    /// The argument's type.
    pub kind: ArgumentKind,
    /// The literal token that precedes the value, or that is the whole argument.
    pub token: Option<&'static str>,
    /// Whether the argument may be omitted.
    pub optional: bool,
    /// Whether the argument may repeat.
    pub multiple: bool,
    /// Whether the token repeats with each value.
    pub multiple_token: bool,
}

/// The type of an [`Argument`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArgumentKind {
    /// Arbitrary bytes.
    String,
    /// A number.
    Integer,
    /// A Unix timestamp.
    UnixTime,
    /// A glob pattern.
    Pattern,
    /// A pattern that expands to keys, with the index of its key specification.
    KeyPattern(usize),
    /// A key, with the index of its key specification.
    Key(usize),
    /// A token without a value.
    PureToken,
    /// A choice among these arguments.
    OneOf(Vec<Argument>),
    /// A sequence of these arguments.
    Block(Vec<Argument>),
}

impl ArgumentKind {
    /// The type's name in `COMMAND DOCS`.
    pub const fn name(&self) -> &'static str {
        match self {
            ArgumentKind::String => "string",
            ArgumentKind::Integer => "integer",
            ArgumentKind::UnixTime => "unix-time",
            ArgumentKind::Pattern | ArgumentKind::KeyPattern(_) => "pattern",
            ArgumentKind::Key(_) => "key",
            ArgumentKind::PureToken => "pure-token",
            ArgumentKind::OneOf(_) => "oneof",
            ArgumentKind::Block(_) => "block",
        }
    }
}

impl Argument {
    fn new(name: &str, kind: ArgumentKind) -> Argument {
        Argument {
            name: name.to_owned(),
            kind,
            token: None,
            optional: false,
            multiple: false,
            multiple_token: false,
        }
    }

    fn of_word(word: &str, rules: usize, keys: &mut usize) -> Argument {
        let kind = match word {
            "key" | "newkey" | "source" | "destination" | "key1" | "key2" | "destkey"
            | "sourcekey" => {
                // Keys use the key specifications in order, and the last specification covers all remaining keys.
                let rule = (*keys).min(rules.saturating_sub(1));
                *keys += 1;
                ArgumentKind::Key(rule)
            }
            "pattern" => ArgumentKind::Pattern,
            "key-pattern" => {
                // All key patterns share the second key specification.
                *keys = 2;
                ArgumentKind::KeyPattern(1)
            }
            "index" | "rank" | "num-matches" | "seconds" | "milliseconds" | "offset" | "start"
            | "end" | "count" | "cursor" | "len" | "increment" | "decrement" | "numkeys"
            | "numfields" | "limit" | "stop" | "score" | "min-score" | "max-score" | "weight"
            | "db" | "destination-db" | "index1" | "index2" | "bit" | "bit-offset" | "number"
            | "protover" | "client-id" | "entries-added" | "entries-read" | "longitude"
            | "latitude" | "radius" | "width" | "height" | "num-vertices" | "ttl" | "frequency"
            | "timeout" | "numids" | "idmp-duration" | "idmp-maxsize" => ArgumentKind::Integer,
            _ if word.starts_with("unix-time") => ArgumentKind::UnixTime,
            _ => ArgumentKind::String,
        };
        Argument::new(word, kind)
    }
}

/// Parses a syntax line. `rules` is the number of the command's key specifications.
pub(super) fn parse(syntax: &'static str, rules: usize) -> Vec<Argument> {
    let mut parser = Parser {
        words: words(syntax),
        at: 0,
        rules,
        keys: 0,
    };
    let mut choices = parser.choices();
    assert!(parser.at == parser.words.len(), "unbalanced: {syntax}");
    match choices.len() {
        1 => choices.remove(0),
        _ => vec![one_of(choices)],
    }
}

fn words(syntax: &'static str) -> Vec<&'static str> {
    let mut words = Vec::new();
    for mut word in syntax.split_ascii_whitespace() {
        while word.starts_with(['[', '<']) {
            words.push(&word[..1]);
            word = &word[1..];
        }
        let inner = word.trim_end_matches([']', '>']);
        words.extend((!inner.is_empty()).then_some(inner));
        words.extend((inner.len()..word.len()).map(|at| &word[at..=at]));
    }
    words
}

struct Parser {
    words: Vec<&'static str>,
    at: usize,
    rules: usize,
    keys: usize,
}

impl Parser {
    /// Parses sequences separated by `|`, up to a closing bracket or the end.
    fn choices(&mut self) -> Vec<Vec<Argument>> {
        let mut choices = vec![Vec::<Argument>::new()];
        while let Some(&word) = self.words.get(self.at) {
            let sequence = choices.last_mut().expect("there is one from the start");
            match word {
                "]" | ">" => break,
                "|" => choices.push(Vec::new()),
                "..." => {
                    let argument = sequence.last_mut();
                    argument.expect("something is repeated").multiple = true;
                }
                "[" => {
                    self.at += 1;
                    self.bracket(sequence);
                }
                "<" => {
                    let argument = self.choice();
                    sequence.push(argument);
                }
                _ if is_token(word) => {
                    let argument = self.token(word);
                    sequence.push(argument);
                }
                _ => sequence.push(Argument::of_word(word, self.rules, &mut self.keys)),
            }
            self.at += 1;
        }
        choices
    }

    /// Parses a token and its values, and stops on the last word.
    fn token(&mut self, token: &'static str) -> Argument {
        let mut values = Vec::new();
        while let Some(&word) = self.words.get(self.at + 1) {
            if word == "[" && self.repeats_words() {
                self.at += 2;
                self.bracket(&mut values);
            } else if is_token(word) || ["[", "]", "<", ">", "|"].contains(&word) {
                break;
            } else {
                values.push(Argument::of_word(word, self.rules, &mut self.keys));
                self.at += 1;
            }
        }
        let mut argument = match values.len() {
            0 if self.words.get(self.at + 1) == Some(&"<") => {
                self.at += 1;
                self.choice()
            }
            0 if self.words.get(self.at + 1) == Some(&"[") => {
                self.at += 2;
                self.bracket(&mut values);
                Argument::new(&token.to_ascii_lowercase(), ArgumentKind::Block(values))
            }
            0 => Argument::new(&token.to_ascii_lowercase(), ArgumentKind::PureToken),
            1 => values.remove(0),
            _ => Argument::new(&token.to_ascii_lowercase(), ArgumentKind::Block(values)),
        };
        argument.token = Some(token);
        argument
    }

    /// Whether the bracket that comes next is `[word ...]`.
    fn repeats_words(&self) -> bool {
        let inner = &self.words[self.at + 2..];
        let end = inner.iter().position(|word| *word == "]");
        let Some([words @ .., "..."]) = end.map(|end| &inner[..end]) else {
            return false;
        };
        !words.iter().any(|word| is_token(word) || *word == "[")
    }

    /// Parses `<...>`, from the opening bracket to the closing one.
    fn choice(&mut self) -> Argument {
        self.at += 1;
        one_of(self.choices())
    }

    /// Parses the words after a `[`, and stops on the `]`.
    fn bracket(&mut self, before: &mut Vec<Argument>) {
        let start = self.at;
        let end = start
            + self.words[start..]
                .iter()
                .take_while(|word| **word != "]")
                .count();
        let is_flat = !self.words[start..end]
            .iter()
            .any(|word| ["[", "<"].contains(word));
        if end > start && is_flat && self.words[end - 1] == "..." {
            // A repetition of the preceding words, which adds no key specifications.
            self.at = end;
            let multiple_token = is_token(self.words[start]);
            let repeated = if multiple_token { 1 } else { end - 1 - start };
            let repeated = before.split_off(before.len().saturating_sub(repeated));
            before.push(Argument {
                multiple: true,
                multiple_token,
                ..one(repeated)
            });
            return;
        }
        let choices = self.choices();
        let argument = if let [_] = choices[..] {
            one(choices.into_iter().flatten().collect())
        } else {
            one_of(choices)
        };
        before.push(Argument {
            optional: true,
            ..argument
        });
    }
}

fn is_token(word: &str) -> bool {
    ["*", "$", "=", "~"].contains(&word)
        || word.starts_with(|first: char| first.is_ascii_uppercase())
}

/// Combines alternative sequences into one argument.
fn one_of(mut choices: Vec<Vec<Argument>>) -> Argument {
    if choices.len() == 1 {
        return one(choices.remove(0));
    }
    let choices = choices.into_iter().map(one).collect();
    Argument::new("choice", ArgumentKind::OneOf(choices))
}

/// Combines a sequence into one argument.
fn one(mut sequence: Vec<Argument>) -> Argument {
    if sequence.len() == 1 {
        return sequence.remove(0);
    }
    let names: Vec<&str> = sequence
        .iter()
        .map(|argument| argument.name.as_str())
        .collect();
    Argument::new(&names.join("_"), ArgumentKind::Block(sequence))
}

#[cfg(test)]
mod tests {

    use super::*;

    /// Formats arguments as a line, with each kind after its name.
    fn show(arguments: &[Argument]) -> String {
        let each = arguments.iter().map(|argument| {
            let inner = match &argument.kind {
                ArgumentKind::OneOf(choices) => {
                    let choices: Vec<_> = choices
                        .iter()
                        .map(|choice| show(std::slice::from_ref(choice)))
                        .collect();
                    format!("({})", choices.join("|"))
                }
                ArgumentKind::Block(parts) => format!("({})", show(parts)),
                ArgumentKind::PureToken => String::new(),
                ArgumentKind::Key(rule) => format!("{}:key{rule}", argument.name),
                kind => format!("{}:{}", argument.name, kind.name()),
            };
            let mut text = [argument.token.unwrap_or(""), &inner]
                .join(" ")
                .trim()
                .to_owned();
            if argument.multiple {
                text.push('+');
            }
            if argument.multiple_token {
                text.push('+');
            }
            if argument.optional {
                format!("[{text}]")
            } else {
                text
            }
        });
        each.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn lines_are_read() {
        for (syntax, rules, expected) in [
            ("", 0, ""),
            ("key", 1, "key:key0"),
            ("key newkey", 2, "key:key0 newkey:key1"),
            ("key1 key2 [LEN]", 1, "key1:key0 key2:key0 [LEN]"),
            ("key [key ...]", 1, "key:key0+"),
            ("key value [key value ...]", 1, "(key:key0 value:string)+"),
            (
                "key value [NX | XX] [GET]",
                1,
                "key:key0 value:string [(NX|XX)] [GET]",
            ),
            (
                "key [EX seconds | PERSIST]",
                1,
                "key:key0 [(EX seconds:integer|PERSIST)]",
            ),
            (
                "[WEIGHTS weight [weight ...]]",
                0,
                "[WEIGHTS weight:integer+]",
            ),
            (
                "key <MIN | MAX> [BY <A | B>]",
                1,
                "key:key0 (MIN|MAX) [BY (A|B)]",
            ),
            (
                "numkeys key [key ...] <LEFT | RIGHT> [COUNT count]",
                1,
                "numkeys:integer key:key0+ (LEFT|RIGHT) [COUNT count:integer]",
            ),
            (
                "[GET pattern [GET pattern ...]]",
                0,
                "[GET pattern:pattern++]",
            ),
            (
                "[<GET offset | [BY <A | B>] SET offset> ...]",
                0,
                "[(GET offset:integer|([BY (A|B)] SET offset:integer))+]",
            ),
            (
                "LIB-NAME name | LIB-VER version",
                0,
                "(LIB-NAME name:string|LIB-VER version:string)",
            ),
            (
                "[GROUP group consumer] STREAMS key [key ...] id [id ...]",
                1,
                "[GROUP (group:string consumer:string)] STREAMS (key:key0+ id:string+)",
            ),
            (
                "key <<MAXLEN | MINID> [= | ~] threshold> [FULL [COUNT count]] <* | id>",
                1,
                "key:key0 ((MAXLEN|MINID) [(=|~)] threshold:string) [FULL ([COUNT count:integer])] \
                 (*|id:string)",
            ),
            (
                "cursor [MATCH pattern]",
                0,
                "cursor:integer [MATCH pattern:pattern]",
            ),
        ] {
            assert_eq!(show(&parse(syntax, rules)), expected, "{syntax}");
        }
    }
}
