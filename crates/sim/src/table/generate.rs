//! Draws the sessions of a plan from the templates in `calls.txt`.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Duration;

use base::{Format, Rng};

use super::{Request, Session, loads, words};
use crate::clock::EPOCH_MILLIS;
use crate::network::Machine;
use crate::plan::Plan;
use crate::workload::{PlannedWork, Work};

/// The number of keys of each type. They are few, so that requests meet.
const KEYS: u64 = 3;

/// The templates under one heading, whose last word is the type of their keys.
struct Section {
    name: &'static str,
    templates: Vec<&'static str>,
}

static SECTIONS: LazyLock<Vec<Section>> = LazyLock::new(|| {
    let mut sections: Vec<Section> = Vec::new();
    let lines = include_str!("calls.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
            Some(name) => sections.push(Section {
                name,
                templates: Vec::new(),
            }),
            None => (sections
                .last_mut()
                .expect("a heading comes first")
                .templates)
                .push(line),
        }
    }
    sections
});

impl Section {
    fn key_type(&self) -> &'static str {
        self.name.rsplit(' ').next().unwrap_or(self.name)
    }

    /// The first format in which its keys can be created.
    fn format(&self) -> Format {
        let name = self.creating()[0].trim_start_matches(['+', '(']);
        let name = name.split([' ', '|']).next().unwrap_or(name);
        let command = engine::by_name(name.as_bytes());
        command.expect("a template starts with a command").format()
    }

    fn creating(&self) -> Vec<&'static str> {
        let creates = |template: &&str| template.starts_with('+');
        self.templates.iter().copied().filter(creates).collect()
    }
}

struct Generator {
    rng: Rng,
    /// It differs between runs, and so do the shards of the keys.
    prefix: String,
    /// Whether keys expire during the run.
    expires: bool,
    /// Whether it can have dense HyperLogLogs. One would fill a small disk, and take a hundred of the simulator's pages to move.
    has_room: bool,
    /// The sections of the run, and the one that joins them all.
    sections: Vec<&'static Section>,
    any: &'static Section,
    /// The subject of the current burst, and perhaps its favourite call.
    section: &'static Section,
    favourite: Option<&'static str>,
    at: Duration,
    client: u32,
    values: u64,
    /// The calls of the current session. It repeats none, so that each can be found in the log.
    calls: BTreeSet<String>,
}

/// Bursts in which all clients use the keys of one type, of those that the format has.
pub fn generate(plan: &Plan, format: Format) -> Vec<PlannedWork> {
    let mut rng = Rng::of(plan.seed, 64);
    let (any, mut sections): (Vec<_>, Vec<_>) = SECTIONS.iter().partition(|it| it.name == "any");
    sections.retain(|section| section.format() <= format);
    let share = *rng.pick(&[200, 500, 1_000]);
    let kept = *rng.pick(&sections);
    sections.retain(|section| section.name == kept.name || rng.per_mille(share));
    let mut generator = Generator {
        rng: Rng::of(plan.seed, 65),
        prefix: format!("{}:", rng.below(100)),
        expires: rng.per_mille(500),
        has_room: plan.disk_bytes.is_none() && !plan.resizes(),
        sections,
        any: any[0],
        section: kept,
        favourite: None,
        at: Duration::ZERO,
        client: 0,
        values: 0,
        calls: BTreeSet::new(),
    };
    let (clients, pause) = (2 + rng.below(4) as u32, *rng.pick(&[300, 800]));
    let (mut at, mut planned) = (Duration::from_secs(1), Vec::new());
    while at < plan.quiet_end() {
        let db = u8::from(rng.per_mille(100));
        generator.begin_burst();
        let mut sessions = vec![(0, Duration::ZERO, true)];
        for client in 0..clients {
            for _ in 0..rng.below(3) {
                let delay = rng.between(2 * plan.delay.1, 8 * plan.delay.1);
                sessions.push((client, delay, false));
            }
        }
        for (client, delay, creates) in sessions {
            (generator.at, generator.client) = (at + delay, client);
            let machine = Machine(rng.below(plan.machines.into()) as u8);
            // Blocked clients share a transaction only on the same node.
            let blocks = generator
                .favourite
                .is_some_and(|it| it.contains("%timeout"));
            let shared = planned.last().filter(|_| blocks && client % 4 != 0);
            planned.push(PlannedWork {
                at: at + delay,
                client,
                machine: shared.map_or(machine, |last: &PlannedWork| last.machine),
                work: Work::Table(generator.session(db, creates)),
            });
        }
        at += rng.millis(1, pause);
    }
    planned.sort_by_key(|planned| planned.at);
    planned
}

impl Generator {
    fn begin_burst(&mut self) {
        self.section = *self.rng.pick(&self.sections);
        let favourite = *self.rng.pick(&self.section.templates);
        self.favourite = self.rng.per_mille(400).then_some(favourite);
    }

    fn session(&mut self, db: u8, creates: bool) -> Session {
        self.calls.clear();
        let mut session = Session {
            db,
            watched: Vec::new(),
            requests: Vec::new(),
            scan: (self.rng.per_mille(80)).then(|| *self.rng.pick(&[3, 1000])),
        };
        if creates {
            let templates = self.section.creating().repeat(2).into_iter();
            let calls = templates.filter_map(|template| self.call_of(template));
            session.requests = calls.map(Request::Call).collect();
            return session;
        }
        let count = *self.rng.pick(&[1, 1, 1, 2, 4, 8]);
        // Several scripts in a row are speculated together.
        let scripts = if count == 8 && self.values.is_multiple_of(4) {
            12
        } else {
            0
        };
        session.requests = (0..scripts).filter_map(|_| self.script()).collect();
        session
            .requests
            .extend((scripts / 2..count).filter_map(|_| self.request(true)));
        if self.rng.per_mille(100) {
            (session.requests).retain(|request| !matches!(request, Request::Multi(_)));
            session.watched = (0..=self.rng.below(2)).map(|_| self.key("")).collect();
            let last = self.multi();
            session.requests.push(last);
        }
        let needs = |name: &[u8]| {
            let mut commands = session.requests.iter().flat_map(Request::commands);
            commands.any(|words| words[0].starts_with(name))
        };
        let needed = loads()
            .into_iter()
            .zip([needs(b"evalsha"), needs(b"fcall")]);
        let needed =
            needed.filter_map(|(load, is_needed)| is_needed.then_some(Request::Call(load)));
        session.requests.splice(..0, needed);
        session
    }

    fn request(&mut self, is_alone: bool) -> Option<Request> {
        match self.rng.below(20) {
            0..=2 if is_alone => Some(self.multi()),
            3..=5 => self.script(),
            _ => self.call(is_alone).map(Request::Call),
        }
    }

    fn multi(&mut self) -> Request {
        let count = 1 + self.rng.below(4);
        let mut requests: Vec<_> = (0..count).filter_map(|_| self.request(false)).collect();
        if requests.is_empty() {
            requests.extend(self.call_of("exists @ %u").map(Request::Call));
        }
        Request::Multi(requests)
    }

    fn script(&mut self) -> Option<Request> {
        let calls = (0..=self.rng.below(4)).filter_map(|_| self.call(false));
        let calls: Vec<String> = calls.filter(|call| !call.starts_with("eval")).collect();
        let keys = (0..*self.rng.pick(&[0, 1, 2, 2, 7]))
            .map(|_| self.key(""))
            .collect();
        let mut name = (*self.rng.pick(&["eval", "eval", "evalsha", "fcall"])).to_owned();
        let is_write = |call: &String| Request::Call(call.clone()).is_write();
        if !calls.iter().any(is_write) && self.rng.per_mille(500) {
            name += "_ro";
        }
        (!calls.is_empty()).then_some(Request::Script(name, keys, calls))
    }

    fn call(&mut self, is_alone: bool) -> Option<String> {
        let template = match (self.favourite, self.rng.below(10)) {
            (Some(favourite), 0..=5) => favourite,
            (_, 6) => *self.rng.pick(&self.section.creating()),
            (_, 7 | 8) => *self.rng.pick(&self.any.templates),
            _ => *self.rng.pick(&self.section.templates),
        };
        // A page of SCAN may end anywhere, and DBSIZE counts expired keys until they are swept. Only their own replies
        // are checked against bounds.
        let call = self.call_of(template)?;
        let is_exact = !(call.starts_with("scan") || self.expires && call == "dbsize");
        (is_alone || is_exact).then_some(call)
    }

    fn call_of(&mut self, template: &str) -> Option<String> {
        let mut parts = Vec::new();
        for part in template.trim_start_matches('+').split(' ') {
            let choices = part.trim_start_matches('(').trim_end_matches(')');
            let choices: Vec<&str> = choices.split('|').collect();
            let chosen = self.rng.pick(&choices).split(',');
            parts.extend(chosen.filter(|it| !it.is_empty()).map(|it| self.fill(it)));
        }
        let call = parts.join(" ");
        debug_assert!(engine::by_name(&words(&call)[0]).is_some(), "{call}");
        self.calls.insert(call.clone()).then_some(call)
    }

    /// A key of that type, or of the burst's. Now and then it is of another one.
    fn key(&mut self, key_type: &str) -> String {
        let key_type = match key_type {
            _ if self.rng.per_mille(10) => self.rng.pick(&self.sections).key_type(),
            "" => self.section.key_type(),
            key_type => key_type,
        };
        format!("{}{key_type}:{}", self.prefix, self.rng.below(KEYS))
    }

    /// Replaces the placeholders in a word.
    fn fill(&mut self, word: &str) -> String {
        if let Some(key_type) = word.strip_prefix('@') {
            return self.key(key_type);
        }
        self.values += 1;
        let ttl_ms = match self.expires {
            true => *self.rng.pick(&[3, 30, 300, 3_000]),
            false => 1_000_000_000,
        };
        // Several keys share an expiry time.
        let at_ms = (EPOCH_MILLIS as u64 + self.at.as_millis() as u64 + ttl_ms) / 100 * 100;
        match word {
            "%u" => format!("{}", 100 + self.values),
            "%m" => format!("m{}", self.rng.below(6)),
            // Too long for a small collection.
            "%long" if self.rng.per_mille(200) => "long".repeat(17),
            "%long" => "short".into(),
            "%ms" => ttl_ms.to_string(),
            "%s" => ttl_ms.div_ceil(1000).to_string(),
            "%atms" => at_ms.to_string(),
            "%ats" => at_ms.div_ceil(1000).to_string(),
            "%db" => self.rng.below(2).to_string(),
            "%client" => format!("c{}", self.client),
            // These tell apart calls of which the log holds only one key.
            "%timeout" => format!("0.1{:05}", self.values),
            "%block" => format!("{}", 100 + self.values % 300),
            // Ids in the far future do not depend on the time.
            "%next" => "99999999999999-*".into(),
            "%id" => format!("99999999999999-{}", self.rng.below(8)),
            "%debug" if self.has_room && self.rng.per_mille(200) => "todense".into(),
            "%debug" => "encoding".into(),
            _ => {
                let mut word = word.replace("%p", &self.prefix);
                word = word.replace("%k", &self.rng.below(KEYS).to_string());
                while word.contains("%n") {
                    word = word.replacen("%n", &(1 + self.rng.below(4)).to_string(), 1);
                }
                word
            }
        }
    }
}
