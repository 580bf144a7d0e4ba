//! Random calls of the hash commands that take a `FIELDS` list, whose count must match and whose options may come in any
//! order.

use super::RandomCalls;

/// Around the latest field expiry, in seconds and in milliseconds.
const LIMITS: &[&str] = &[
    "70368744177",
    "70368744178",
    "70368744177663",
    "70368744177664",
];

impl RandomCalls {
    /// The arguments that follow the name.
    pub(super) fn hash_field_arguments(&mut self, name: &str) -> Vec<Vec<u8>> {
        let group = self.group("hash");
        let mut args = vec![self.key_of(group)];
        let mut parts = vec![self.field_list(1 + usize::from(name == "hsetex"))];
        let mut words: &[&str] = &[];
        match name {
            // GT and LT with a relative time would depend on the clocks.
            "hexpire" | "hpexpire" => {
                args.push(self.span());
                words = &["NX", "XX"];
            }
            "hexpireat" | "hpexpireat" => {
                args.push(self.field_moment());
                words = &["NX", "XX", "GT", "LT"];
            }
            "hgetex" => words = &["PERSIST", "PERSIST", "PERSIST", "KEEPTTL", "FNX"],
            "hsetex" => words = &["FNX", "FXX", "FNX", "FXX", "KEEPTTL", "KEEPTTL", "PERSIST"],
            _ => {}
        }
        let mut options = Vec::new();
        if !words.is_empty() {
            self.options(&mut options, words, 3);
        }
        parts.extend(options.into_iter().map(|option| vec![option]));
        if name.ends_with("etex") && !self.random.one_in(3) {
            let mut option = Vec::new();
            self.expiry_option(&mut option);
            parts.push(option);
        }
        match self.random.below(40) {
            0 => parts.push(vec![b"FIELDS".to_vec()]),
            1 => parts.push(self.field_list(1)),
            2 => parts.push(vec![self.random.pick(&["EX", "ZZ"]).into()]),
            3 => parts[0][0] = b"FIELD".to_vec(),
            _ => {}
        }
        if !self.random.one_in(6) {
            parts.reverse();
        }
        args.extend(parts.into_iter().flatten());
        args
    }

    fn field_moment(&mut self) -> Vec<u8> {
        match self.random.one_in(10) {
            true => self.random.pick(LIMITS).into(),
            false => self.moment(),
        }
    }

    /// `FIELDS`, a count that is mostly right, and fields of `width` arguments each.
    fn field_list(&mut self, width: usize) -> Vec<Vec<u8>> {
        let few = self.random.below(4) + 1;
        let count = few * if self.random.one_in(30) { 100 } else { 1 };
        let announced = match self.random.below(30) {
            0 => self.integer(),
            1 => (count + 1).to_string().into_bytes(),
            _ => count.to_string().into_bytes(),
        };
        let mut list = vec![self.any_case("FIELDS"), announced];
        list.extend((0..count * width).map(|_| self.element()));
        list
    }
}
