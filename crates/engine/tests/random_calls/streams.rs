//! Stream calls that mostly succeed, on keys of their own, so that groups, pending entries and idempotent ids interact.
//!
//! The ids lie in the far future: `*` then gives the same id on every server, and no idempotent id expires.

use engine::Spec;

use super::RandomCalls;

/// Placeholders are in lower case. `?word` is present half of the time.
///
/// Only `queue:0` gets holes, and only `queue:1` is trimmed by `MINID`: the two together can leave an empty node in Redis.
const CALLS: &[&str] = &[
    "XADD key 99999999999999-* f value",
    "XADD key 99999999999999-* f value",
    "XADD queue:0 references trim 99999999999999-* f value",
    "XADD key NOMKSTREAM IDMP name value * f value",
    "XADD key NOMKSTREAM IDMPAUTO name trim * name value name value",
    "XCFGSET key IDMP-MAXSIZE count",
    "XIDMPRECORD key name value id",
    "XTRIM queue:0 trim references",
    "XTRIM queue:1 MINID ?~ id ?DELREF",
    "XDEL queue:0 id",
    "XDELEX queue:0 references ids",
    "XACKDEL queue:0 name references ids",
    "XACK key name id id",
    "XNACK key name mode ids ?FORCE",
    "XNACK key name mode RETRYCOUNT count ids",
    "XGROUP CREATE key name id",
    "XGROUP CREATE key name 0 ENTRIESREAD count",
    "XGROUP SETID key name id",
    "XGROUP DELCONSUMER key name name",
    "XREADGROUP GROUP name name COUNT count STREAMS key >",
    "XREADGROUP GROUP name name COUNT count CLAIM idle ?NOACK STREAMS key >",
    "XREADGROUP GROUP name name CLAIM idle STREAMS key key position position",
    "XREAD COUNT count STREAMS key key + id",
    "XCLAIM key name name idle id id ?FORCE ?JUSTID",
    "XCLAIM key name name 0 id id TIME count FORCE LASTID id",
    "XAUTOCLAIM key name name idle id COUNT count ?JUSTID",
    "XPENDING key name IDLE idle - + 100",
    "XPENDING key name",
    "XSETID key id MAXDELETEDID id",
    "XINFO STREAM key FULL COUNT 0",
    "XINFO GROUPS key",
];

impl RandomCalls {
    /// A call of a stream command that `wanted` accepts; there must be one.
    pub(super) fn stream_call(&mut self, wanted: impl Fn(&Spec) -> bool) -> Vec<Vec<u8>> {
        loop {
            let words = self.random.pick(CALLS).split(' ');
            let text: Vec<String> = words.map(|word| self.fill(word)).collect();
            let words = text.iter().flat_map(|part| part.split_whitespace());
            let call: Vec<Vec<u8>> = words.map(Vec::from).collect();
            if engine::by_name(&call[0]).is_some_and(|command| wanted(&command.spec)) {
                return call;
            }
        }
    }

    fn fill(&mut self, word: &str) -> String {
        let choices: &[&str] = match word {
            "key" => &["queue:0", "queue:0", "queue:0", "queue:1"],
            "name" => &["a", "b"],
            "value" => &["1", "2", "x", "y"],
            "count" => &["1", "2", "3", "7"],
            "idle" => &["0", "100000000"],
            "mode" => &["SILENT", "FAIL", "FATAL"],
            "position" => &[">", ">", "0"],
            "references" => &["", "KEEPREF", "DELREF", "ACKED", "ACKED"],
            "id" => {
                let among = self.random.pick(&[8, 30, 120]);
                return format!("99999999999999-{}", self.random.below(among));
            }
            "ids" => {
                let ids: Vec<String> = (0..=self.random.below(5))
                    .map(|_| self.fill("id"))
                    .collect();
                return format!("IDS {} {}", ids.len(), ids.join(" "));
            }
            "trim" => {
                let threshold = 5 + self.random.below(30);
                let (sign, limit) = self.random.pick(&[("", ""), ("~", ""), ("~", "LIMIT 7")]);
                return format!("MAXLEN {sign} {threshold} {limit}");
            }
            _ => match word.strip_prefix('?') {
                Some(option) => &[option, ""],
                None => &[word],
            },
        };
        self.random.pick(choices).to_owned()
    }
}
