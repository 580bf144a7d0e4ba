//! The primary code of Lawrence Philips's Double Metaphone, by which `PHONETIC` fields match words that sound alike.
//!
//! Its rules for several words are left out, since a term is one. Bytes other than ASCII letters have no sound.

/// The longest code.
const CODE_BYTES: usize = 4;
/// As in Redis, a document's shorter words have no code.
const WORD_BYTES_MIN: usize = 3;

/// A sound, and the number of letters that make it.
type Sound = (&'static str, usize);

/// The code of a document's term in lower case, if it has one.
pub(crate) fn of_token(term: &[u8]) -> Option<Vec<u8>> {
    (term.len() >= WORD_BYTES_MIN)
        .then(|| code(term))
        .filter(|code| !code.is_empty())
}

/// The code of a term in lower case. It may be empty.
pub(crate) fn code(term: &[u8]) -> Vec<u8> {
    let mut letter = Letter {
        word: term,
        at: 0,
        is_slavic_or_germanic: term.iter().any(|it| b"wk".contains(it))
            || term.windows(2).any(|it| it == b"cz"),
    };
    letter.at = letter.has(0, "gn kn pn wr ps").into();
    let mut code = Vec::new();
    while letter.at < term.len() && code.len() < CODE_BYTES {
        let (sound, letters) = letter.sound();
        code.extend_from_slice(sound.as_bytes());
        letter.at += letters;
    }
    code.truncate(CODE_BYTES);
    code
}

/// A position in a word. Offsets are relative to it.
struct Letter<'w> {
    word: &'w [u8],
    at: usize,
    is_slavic_or_germanic: bool,
}

impl Letter<'_> {
    /// Whether one of these texts, which spaces separate, begins at an offset.
    fn has(&self, offset: isize, texts: &str) -> bool {
        let rest = (self.at.checked_add_signed(offset)).and_then(|at| self.word.get(at..));
        rest.is_some_and(|rest| texts.split(' ').any(|it| rest.starts_with(it.as_bytes())))
    }

    fn word_begins(&self, texts: &str) -> bool {
        self.has(-self.at.cast_signed(), texts)
    }

    fn has_vowel(&self, offset: isize) -> bool {
        self.has(offset, "a e i o u y")
    }

    /// Whether the word has exactly that many letters from here on.
    fn has_left(&self, letters: usize) -> bool {
        self.at + letters == self.word.len()
    }

    /// A sound that also takes the next letter if that is one of these.
    fn absorbing(&self, sound: &'static str, next: &str) -> Sound {
        (sound, 1 + usize::from(self.has(1, next)))
    }

    fn sound(&self) -> Sound {
        let (is_first, is_last) = (self.at == 0, self.has_left(1));
        let has = |offset, texts| self.has(offset, texts);
        match self.word[self.at] {
            _ if is_first && self.has_vowel(0) => ("A", 1),
            b'b' => self.absorbing("P", "b"),
            b'c' => self.sound_of_c(),
            b'd' if has(0, "dgi dge dgy") => ("J", 3),
            b'd' if has(1, "g") => ("TK", 2),
            b'd' => self.absorbing("T", "t d"),
            b'f' => self.absorbing("F", "f"),
            b'g' => self.sound_of_g(),
            b'h' if (is_first || self.has_vowel(-1)) && self.has_vowel(1) => ("H", 2),
            b'j' if self.word == b"jose" => ("H", 1),
            b'j' if is_first || is_last || has(0, "jose") => self.absorbing("J", "j"),
            b'j' if has(1, "l t k s n m b z") || has(-1, "s k l") => self.absorbing("", "j"),
            b'j' => self.absorbing("J", "j"),
            b'k' => self.absorbing("K", "k"),
            b'l' => self.absorbing("L", "l"),
            b'm' if has(-1, "umb") && (self.has_left(2) || has(2, "er")) => ("M", 2),
            b'm' => self.absorbing("M", "m"),
            b'n' => self.absorbing("N", "n"),
            b'p' if has(1, "h") => ("F", 2),
            b'p' => self.absorbing("P", "p b"),
            b'q' => self.absorbing("K", "q"),
            b'r' if is_last
                && !self.is_slavic_or_germanic
                && has(-2, "ie")
                && !has(-4, "me ma") =>
            {
                ("", 1)
            }
            b'r' => self.absorbing("R", "r"),
            b's' => self.sound_of_s(),
            b't' if has(0, "tion tia tch") => ("X", 3),
            b't' if has(0, "th tth") && (has(2, "om am") || self.word_begins("sch")) => ("T", 2),
            b't' if has(0, "th tth") => ("0", 2),
            b't' => self.absorbing("T", "t d"),
            b'v' => self.absorbing("F", "v"),
            b'w' if has(1, "r") => ("R", 2),
            b'w' if is_first && has(0, "wicz witz") => ("ATS", 4),
            b'w' if is_first && (self.has_vowel(1) || has(1, "h")) => ("A", 1),
            b'w' if has(0, "wicz witz") && !self.word_begins("sch") => ("TS", 4),
            b'x' if is_first => ("S", 1),
            b'x' if is_last && has(-2, "au ou") => ("", 1),
            b'x' => self.absorbing("KS", "c x"),
            b'z' if has(1, "h") => ("J", 2),
            b'z' => self.absorbing("S", "z"),
            _ => ("", 1),
        }
    }

    fn sound_of_c(&self) -> Sound {
        let is_first = self.at == 0;
        let has = |offset, texts| self.has(offset, texts);
        let is_germanic = self.at > 1
            && !self.has_vowel(-2)
            && has(-1, "ach")
            && (!has(2, "i e") || has(-2, "bacher macher"));
        if is_germanic || has(0, "chia") {
            ("K", 2)
        } else if is_first && has(0, "caesar") {
            ("S", 2)
        } else if has(1, "h") {
            let is_greek = is_first && has(1, "harac haris hor hym hia hem") && !has(0, "chore");
            let precedes_consonant = has(2, "l r n m b h f v w") || self.has_left(2);
            let is_hard = is_greek
                || !is_first && has(0, "chae")
                || self.word_begins("sch mc")
                || has(-2, "orches archit orchid")
                || has(2, "t s")
                || (is_first || has(-1, "a o u e")) && precedes_consonant;
            (if is_hard { "K" } else { "X" }, 2)
        } else if has(1, "z") && !has(-2, "wicz") {
            ("S", 2)
        } else if has(1, "cia") {
            ("X", 3)
        } else if has(1, "c") && !(self.at == 1 && has(-1, "m")) {
            match has(2, "i e h") && !has(2, "hu") {
                true if self.at == 1 && has(-1, "a") || has(-1, "uccee ucces") => ("KS", 3),
                true => ("X", 3),
                false => ("K", 2),
            }
        } else if has(1, "i e y") {
            ("S", 2)
        } else if has(1, "ce ci") {
            ("K", 1)
        } else {
            self.absorbing("K", "c k g q")
        }
    }

    fn sound_of_g(&self) -> Sound {
        let (is_first, is_foreign) = (self.at == 0, self.is_slavic_or_germanic);
        let has = |offset, texts| self.has(offset, texts);
        let sound = if has(1, "h") {
            match self.has_vowel(-1) {
                false if is_first && has(2, "i") => "J",
                false => "K",
                true if has(-2, "b h d") || has(-3, "b h d") || has(-4, "b h") => "",
                true if has(-1, "u") && has(-3, "c g l r t") => "F",
                true if has(-1, "i") => "",
                true => "K",
            }
        } else if has(1, "n") {
            let is_heard = is_foreign || self.at == 1 && self.has_vowel(-1) || has(2, "ey");
            if is_heard { "KN" } else { "N" }
        } else if has(1, "li") && !is_foreign {
            "KL"
        } else if has(1, "e i y") || has(-1, "aggi oggi") {
            let is_hard = is_first && has(1, "y es ep eb el ey ib il in ie ei er")
                || has(1, "er y")
                    && !self.word_begins("danger ranger manger")
                    && !has(-1, "e i rgy ogy")
                || self.word_begins("sch")
                || has(1, "et");
            if is_hard { "K" } else { "J" }
        } else {
            return self.absorbing("K", "g");
        };
        (sound, 2)
    }

    fn sound_of_s(&self) -> Sound {
        let has = |offset, texts| self.has(offset, texts);
        if has(-1, "isl ysl") || self.has_left(1) && has(-2, "ai oi") {
            ("", 1)
        } else if self.at == 0 && has(0, "sugar") {
            ("X", 1)
        } else if has(1, "h") {
            (
                if has(1, "heim hoek holm holz") {
                    "S"
                } else {
                    "X"
                },
                2,
            )
        } else if has(1, "io ia ci ce cy") {
            ("S", 3)
        } else if has(1, "c") {
            (
                if has(2, "h") && !has(3, "oo uy ed em") {
                    "X"
                } else {
                    "SK"
                },
                3,
            )
        } else {
            self.absorbing("S", "s z")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_have_the_codes_that_redis_gives_them() {
        let table = "john:JN jon:JN jose:HS smith:SM0 schmidt:XMT school:SKL knight:NT laugh:LF edge:AJ \
            dumb:TM thomas:TMS chorus:KRS church:XRX bacher:PKR caesar:SSR accident:AKST bocci:PX czerny:SRN \
            ghislane:JLN sign:SN agnes:AKNS tagliaro:TKLR danger:TNJR finger:FNKR biology:PLJ sugar:XKR island:ALNT \
            nation:NXN witz:ATS filipowicz:FLPT xavier:SF breaux:PR zhao:J rogier:RJ sholm:SLM";
        for (word, expected) in table.split(' ').filter_map(|it| it.split_once(':')) {
            assert_eq!(code(word.as_bytes()), expected.as_bytes(), "{word}");
        }
        let codes = [&b"joe"[..], b"jo", b"123", b"\xff\xc3j"].map(of_token);
        assert_eq!(
            codes,
            [Some(b"J".to_vec()), None, None, Some(b"J".to_vec())]
        );
    }
}
