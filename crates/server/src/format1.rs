//! The commands that ACL rules may name while the cluster uses format 1.
//!
//! A format 1 node disables a user whose rules name a command that it does not know. Rules are stored by name, so a
//! category stays valid on such a node, whatever commands it has gained. The lists are those of `da5d37e`: never change them.

use base::Format;
use commands::Spec;

use crate::access::CATALOG;

/// The session commands without subcommands.
const PLAIN: &str = "asking auth bgrewriteaof bgsave debug discard echo exec failover hello info lastsave lolwut migrate \
        monitor multi ping psubscribe psync publish punsubscribe quit readonly readwrite replconf replicaof reset \
        role save select shutdown slaveof spublish ssubscribe subscribe sunsubscribe sync time unsubscribe \
        unwatch wait waitaof watch";

/// The others, with their subcommands.
const CONTAINERS: &[(&str, &str)] = &[
    (
        "acl",
        "cat deluser dryrun genpass getuser help list load log save setuser users whoami",
    ),
    (
        "client",
        "caching getname getredir help id info kill list no-evict no-touch pause reply setinfo setname tracking \
        trackinginfo unblock unpause",
    ),
    (
        "cluster",
        "countkeysinslot getkeysinslot help info keyslot links myid nodes replicas shards slots",
    ),
    (
        "command",
        "count docs getkeys getkeysandflags help info list",
    ),
    ("config", "get help resetstat rewrite set"),
    (
        "latency",
        "doctor graph help histogram history latest reset",
    ),
    ("memory", "doctor help malloc-stats purge stats usage"),
    ("module", "help list load"),
    ("piccolo", "help node shard status"),
    (
        "pubsub",
        "channels help numpat numsub shardchannels shardnumsub",
    ),
    ("slowlog", "get help len reset"),
];

/// Whether a rule, or a selector of rules, names a command or subcommand that format 1 lacks.
pub(crate) fn names_new_command(rule: &[u8]) -> bool {
    let rule = String::from_utf8_lossy(rule);
    let words = rule
        .split_ascii_whitespace()
        .map(|word| word.trim_matches(['(', ')']));
    let mut names = words.filter_map(|word| word.strip_prefix(['+', '-']));
    names.any(|name| {
        // The part after `|` is a subcommand or a first argument.
        let command = name.split('|').next().unwrap_or(name);
        let spec = [name, command]
            .into_iter()
            .find_map(|name| CATALOG.by_name(name.as_bytes()));
        spec.is_some_and(is_new)
    })
}

fn is_new(spec: &Spec) -> bool {
    let (name, subcommand) = spec.name.split_once('|').unzip();
    let name = name.unwrap_or(spec.name);
    if let Some(command) = commands::by_name(name.as_bytes()) {
        return command.in_format(Format::V1).is_none()
            || commands::format1::lacks_subcommand(spec);
    }
    let lists = |list: &str, name: &str| list.split(' ').any(|known| known == name);
    match CONTAINERS.iter().find(|(container, _)| *container == name) {
        Some((_, known)) => subcommand.is_some_and(|subcommand| !lists(known, subcommand)),
        None => !lists(PLAIN, name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_of_format_1_are_told_from_newer_ones() {
        let old = "+get -@write +@all +select|0 +script +script|load -client|list +piccolo ~+sentinel +unknown";
        for rule in old.split(' ').chain(["(+get ~a)"]) {
            assert!(!names_new_command(rule.as_bytes()), "{rule}");
        }
        let new = "+SENTINEL -sentinel|master +piccolo|verify +script|show -commandlog +module|loadex +trimslots|a";
        for rule in new.split(' ').chain(["(~a +hotkeys)"]) {
            assert!(names_new_command(rule.as_bytes()), "{rule}");
        }
        for command in commands::COMMANDS {
            let is_new = names_new_command(format!("+{}", command.spec.name).as_bytes());
            assert_eq!(
                is_new,
                command.format() > Format::V1 && command.spec.name != "swapdb",
                "{}",
                command.spec.name
            );
        }
    }
}
