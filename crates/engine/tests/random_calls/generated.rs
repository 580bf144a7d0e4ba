//! Random calls of any command of the table. The arguments are generated from its record, so a new command needs no change here.

use engine::{Argument, ArgumentKind, COMMANDS, Spec};
use rdb::Writer;

use super::{FLOATS, RandomCalls};

/// One word for each group whose keys hold values of its own kind.
const GROUPS: &[&str] = &[
    "string",
    "hash",
    "set",
    "list",
    "sorted-set",
    "stream",
    "geo",
    "hyperloglog",
];

/// Scripts that could make replicas diverge. The first one is also called by its digest.
const SCRIPTS: &[&str] = &[
    "return redis.pcall('incr', KEYS[1] or 'k')",
    "return {math.random(1000), tostring({}), redis.call('time')}",
    "for i = 1, 20 do redis.pcall('sadd', KEYS[1], i .. (ARGV[1] or '')) end return redis.pcall('spop', KEYS[1], 5)",
    "local t = {} for i = 1, 10 do t[{}] = i end local s = '' for _, v in pairs(t) do s = s .. v end redis.call('set', 'order', s) return s",
    "redis.call('set', 'a', 1, 'px', 10) for i = 1, 50 do redis.call('incr', 'steps') end",
    "redis.call('flushall') return redis.call('randomkey')",
    "#!lua flags=no-writes\nreturn redis.call('set', 'x', 1)",
    "return nothing",
];

/// Libraries of the functions `write` and `look`, and one that cannot be loaded.
const LIBRARIES: &[&str] = &[
    "#!lua name=a\nlocal calls = 0\nredis.register_function('write', function(keys, args) calls = calls + 1 return {calls, redis.pcall('incr', keys[1] or 'k')} end)",
    "#!lua name=a\nredis.register_function('write', function(keys, args) for i = 1, 20 do redis.pcall('sadd', keys[1] or 's', i .. (args[1] or '')) end return redis.pcall('spop', keys[1] or 's', 5) end)",
    "#!lua name=b\nredis.register_function{function_name='look', flags={'no-writes'}, callback=function(keys) return {math.random(1000), redis.pcall('exists', keys[1] or 'k')} end}",
    "#!lua name=b\nredis.register_function('write', nothing)",
];

/// How long an element may be and stay in a small collection.
const SMALL_BYTES: usize = 64;

impl RandomCalls {
    /// A call of any command that `wanted` accepts.
    pub(crate) fn generated(&mut self, wanted: impl Fn(&Spec) -> bool) -> Vec<Vec<u8>> {
        let spec = loop {
            let spec = &COMMANDS[self.random.below(COMMANDS.len())].spec;
            let flushes = spec.name.starts_with("flush") || spec.name == "swapdb";
            if wanted(spec) && (!flushes || self.random.one_in(20)) {
                break spec;
            }
        };
        // XIDMPRECORD of an old id would race with the expiry of its record in Redis.
        if spec.name == "xidmprecord" || spec.group == "stream" && self.random.one_in(2) {
            return self.stream_call(wanted);
        }
        let mut args = vec![self.any_case(spec.name)];
        if spec.group == "hash" && spec.syntax.contains("FIELDS") {
            args.extend(self.hash_field_arguments(spec.name));
            return args;
        }
        let mut called = spec;
        if !spec.subcommands.is_empty() {
            called = &spec.subcommands[self.random.below(spec.subcommands.len())];
            let (_, name) = called.name.split_once('|').unwrap_or(("", called.name));
            args.push(self.any_case(name));
        }
        let mut call = Call {
            name: called.name,
            group: self.group(called.group),
            keys: None,
            ids: None,
        };
        for argument in called.arguments() {
            self.argument(&argument, &mut call, &mut args);
        }
        // A partial scan of a large collection differs between servers.
        if called.name.ends_with("scan") {
            args.extend([b"COUNT".to_vec(), b"1000000".to_vec()]);
        }
        match self.random.below(40) {
            0 => args.push(self.element()),
            1 if args.len() > 1 => drop(args.pop()),
            _ => {}
        }
        args
    }

    /// The group whose keys a call uses: usually the command's own.
    pub(super) fn group(&mut self, of_command: &'static str) -> &'static str {
        let of_command = match of_command {
            "bitmap" => "string",
            group => group,
        };
        if GROUPS.contains(&of_command) && !self.random.one_in(20) {
            of_command
        } else {
            self.random.pick(GROUPS)
        }
    }

    fn argument(&mut self, argument: &Argument, call: &mut Call, args: &mut Vec<Vec<u8>>) {
        if argument.optional && !self.random.one_in(3) {
            return;
        }
        let mut times = 1;
        if argument.multiple {
            let few = self.random.below(4) + 1;
            times = if self.random.one_in(30) {
                few * 100
            } else {
                few
            };
        }
        if let (ArgumentKind::Key(_), Some(keys)) = (&argument.kind, call.keys.take()) {
            times = keys;
        }
        // Each stream that is read needs an id.
        match (&argument.kind, argument.name.as_str()) {
            (ArgumentKind::Key(_), _) => call.ids = argument.multiple.then_some(times),
            (_, "id") => times = call.ids.take().unwrap_or(times),
            _ => {}
        }
        for nth in 0..times {
            if let Some(token) = argument.token
                && (nth == 0 || argument.multiple_token)
            {
                args.push(self.any_case(token));
            }
            match &argument.kind {
                ArgumentKind::Key(_) => args.push(self.key_of(call.group)),
                ArgumentKind::Integer if argument.name == "numids" => {
                    let ids = self.random.below(4);
                    call.ids = Some(ids);
                    args.push(ids.to_string().into_bytes());
                }
                ArgumentKind::Integer if argument.name == "numkeys" => {
                    let keys = self.random.below(4);
                    call.keys = Some(keys);
                    args.push(if self.random.one_in(20) {
                        self.integer()
                    } else {
                        keys.to_string().into_bytes()
                    });
                }
                ArgumentKind::Integer => {
                    let number = self.number(&argument.name);
                    args.push(number);
                }
                ArgumentKind::UnixTime => args.push(self.moment()),
                ArgumentKind::Pattern => args.push(self.pattern()),
                ArgumentKind::KeyPattern(_) => {
                    let of_keys = ["string:*", "hash:*->m1", "k*", "#", "k1", "*"];
                    args.push(self.random.pick(&of_keys).into());
                }
                ArgumentKind::String => {
                    let word = self.word(&argument.name, call.name);
                    args.push(word);
                }
                ArgumentKind::PureToken => {}
                ArgumentKind::OneOf(choices) => {
                    let choice = &choices[self.random.below(choices.len())];
                    self.argument(&required(choice), call, args);
                }
                ArgumentKind::Block(parts) => {
                    for part in parts {
                        self.argument(part, call, args);
                    }
                }
            }
        }
    }

    pub(super) fn key_of(&mut self, group: &str) -> Vec<u8> {
        format!("{group}:{}", self.random.below(3)).into_bytes()
    }

    /// A number that is usually valid for an argument of that name.
    fn number(&mut self, name: &str) -> Vec<u8> {
        match name {
            "cursor" => b"0".to_vec(),
            "db" | "destination-db" | "index1" | "index2" => self.database(),
            "seconds" | "milliseconds" => self.span(),
            // Nothing may expire while two servers are being compared.
            "ttl" => self.random.pick(&["0", "0", "0", "900000000", "-1"]).into(),
            "count" if self.random.one_in(20) => b"100000".to_vec(),
            "increment" | "decrement" if self.random.one_in(2) => self.random.pick(FLOATS).into(),
            "bit" => self
                .random
                .pick(&["0", "1", "0", "1", "0", "1", "2"])
                .into(),
            // Small enough not to create a string of 512 MiB.
            "bit-offset" => {
                let of_fields = self.random.pick(&["", "", "", "#"]);
                let offset = self.random.below(200) as i64 - 2;
                format!("{of_fields}{offset}").into_bytes()
            }
            "number" => self.integer(),
            // Nearby positions, and some at the limits of the coordinates.
            "longitude" => self.coordinate(&["180", "-180", "179.9999", "0", "181", "x"]),
            "latitude" => self.coordinate(&["85.05112878", "-85", "89", "0", "-86", "x"]),
            "radius" | "width" | "height" => {
                let exponent = self.random.below(8);
                format!("{}e{exponent}", self.random.below(100)).into_bytes()
            }
            _ if self.random.one_in(20) => self.integer(),
            _ => self.small(),
        }
    }

    fn coordinate(&mut self, edges: &[&str]) -> Vec<u8> {
        if self.random.one_in(20) {
            return self.random.pick(edges).into();
        }
        let spread = 10_f64.powi(self.random.below(6) as i32 - 4);
        let part = self.random.below(1_000_000) as f64 / 1e6 - 0.5;
        format!("{}", 40.0 + part * spread).into_bytes()
    }

    fn small(&mut self) -> Vec<u8> {
        (self.random.below(14) as i64 - 4).to_string().into_bytes()
    }

    fn word(&mut self, name: &str, command: &str) -> Vec<u8> {
        match name {
            "id" if command == "xadd" && !self.random.one_in(10) => b"7-*".to_vec(),
            "id" if command == "xreadgroup" && self.random.one_in(2) => b">".to_vec(),
            "start-id" if self.random.one_in(2) => b"-".to_vec(),
            "end-id" if self.random.one_in(2) => b"+".to_vec(),
            "id" | "start-id" | "end-id" | "last-id" | "max-deleted-id" => self.id(),
            "threshold" => self.random.below(30).to_string().into_bytes(),
            "group" | "groupname" | "consumer" | "consumername" => {
                self.random.pick(&["a", "b"]).into()
            }
            // Only entries that are claimed with an explicit idle time are this old.
            "min-idle-time" => self.random.pick(&["0", "0", "100000000"]).into(),
            "script" => self.random.pick(SCRIPTS).into(),
            "function-code" => self.random.pick(LIBRARIES).into(),
            "function" => self.random.pick(&["write", "write", "look"]).into(),
            "library-name" => self.random.pick(&["a", "b"]).into(),
            "serialized-value" => self.payload(),
            "sha1" => b"ab7c767a28937208f4ef03930749524cb1c58658".to_vec(),
            "type" => self.random.pick(&["string", "hash", "SET", "list"]).into(),
            "value" if self.random.one_in(2) => self.value(),
            "compared-value" => self.integer(),
            // The digests of "0" and "1", and one that is too short.
            "digest" => self
                .random
                .pick(&["1982e3a7bb241055", "65CD25028F98F158", "65cd"])
                .into(),
            "bound" if self.random.one_in(4) => self.float(),
            "bound" => self.small(),
            "encoding" if self.random.one_in(20) => {
                self.random.pick(&["u64", "i65", "i0", "8"]).into()
            }
            "encoding" => {
                let sign = self.random.pick(&["i", "u"]);
                format!("{sign}{}", 1 + self.random.below(63)).into_bytes()
            }
            _ => self.element(),
        }
    }

    /// The id of an entry that probably exists.
    fn id(&mut self) -> Vec<u8> {
        match self.random.below(40) {
            0 => self.element(),
            1..=5 => self.random.below(9).to_string().into_bytes(),
            _ => format!("7-{}", self.random.below(40)).into_bytes(),
        }
    }

    /// A DUMP payload of any type but a stream, or one with a duplicate member.
    fn payload(&mut self) -> Vec<u8> {
        let len = 1 + self.random.below(3);
        let (mut value, elements, scores) = match self.random.below(5) {
            0 => return Writer::of_string(&self.value()),
            1 => (Writer::list(len), len, 0),
            2 => (Writer::set(len), len, 0),
            3 => (Writer::hash(len), len * 2, 0),
            _ => (Writer::sorted_set(len), len, 1),
        };
        for _ in 0..elements {
            value.string(&self.element());
            (0..scores).for_each(|_| value.score(0.5));
        }
        value.seal()
    }

    /// An element of a collection. There are few, so that calls collide, and some are too long for a small collection.
    pub(super) fn element(&mut self) -> Vec<u8> {
        match self.random.below(40) {
            0 => vec![b'l'; SMALL_BYTES + self.random.below(3)],
            1 => self.value(),
            2..=10 => format!("m{}", self.random.below(700)).into_bytes(),
            11..=15 => self.integer(),
            16..=22 => self.random.below(700).to_string().into_bytes(),
            _ => format!("m{}", self.random.below(12)).into_bytes(),
        }
    }
}

/// The state that the arguments of one call share.
struct Call {
    name: &'static str,
    group: &'static str,
    /// How many keys `numkeys` has announced.
    keys: Option<usize>,
    /// How many keys were given where there may be several.
    ids: Option<usize>,
}

/// The same argument, which may not be left out.
fn required(argument: &Argument) -> Argument {
    Argument {
        optional: false,
        ..argument.clone()
    }
}
