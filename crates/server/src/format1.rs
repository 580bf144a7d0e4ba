//! What clients may not do while the cluster uses an old format, because its older nodes would not understand it.

use base::{Db, Feature, Format};
use commands::{Categories, Reply, Spec};
use coordinator::acl::Catalog;
use keyspace::Policy;
use runtime::Store;

/// The session commands of format 1 without subcommands. This list and the next are those of `da5d37e`: never change them.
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

/// The subcommands in `d9b8d5c` of the containers that have grown since.
const FORMAT2_CONTAINERS: &[(&str, &str)] = &[
    (
        "cluster",
        "countkeysinslot getkeysinslot help info keyslot links myid myshardid nodes replicas shards slaves slots",
    ),
    (
        "piccolo",
        "health help import imported node replicas shard status verify",
    ),
    (
        "sentinel",
        "get-master-addr-by-name help master masters myid replicas sentinels slaves",
    ),
];

/// The value of a setting that the format does not allow to change.
pub(crate) fn fixed_setting(name: &str, format: Format) -> Option<u64> {
    if name == "databases" {
        return format
            .lacks(Feature::ExtraDatabases)
            .then_some(Db::COUNT_MIN as u64);
    }
    commands::format1::fixed_setting(name).filter(|_| format.lacks(Feature::ScriptLimits))
}

/// Refuses an eviction policy or output limits that nodes of the format in use would ignore, and classes of keyspace events for which they would
/// take the whole value for invalid and publish nothing.
pub(crate) fn check_setting(name: &str, value: &str, format: Format) -> Result<(), String> {
    let is_lrm = matches!(Policy::of_name(value.as_bytes()), Some(Policy::Lrm(_)));
    let has_new_class = value.contains(['o', 'c', 'S', 'T', 'I', 'V']);
    let refusal = match name {
        "maxmemory-policy" if is_lrm && format.lacks(Feature::LrmEviction) => {
            "the LRM policies are not available until the cluster uses format 3"
        }
        "notify-keyspace-events" if has_new_class && format.lacks(Feature::EventClasses) => {
            "the classes 'o' and 'c' and subkey channels are not available while the cluster uses format 1"
        }
        // The stored form writes all classes as `A`, which every release reads.
        "notify-keyspace-events"
            if value.contains('a') && format.lacks(Feature::ExtensionTypes) =>
        {
            "the class 'a' is not available until the cluster uses format 4"
        }
        "client-output-buffer-limit" if format.lacks(Feature::OutputLimits) => {
            "redis.output_buffer_limit and redis.pubsub_buffer_limit hold until the cluster uses format 3"
        }
        "request-max-steps" if format.lacks(Feature::WorkLimit) => {
            "it is not available until the cluster uses format 5"
        }
        _ if name.starts_with("search-") && format.lacks(Feature::Search) => {
            "search is not available until the cluster uses format 4"
        }
        _ => return Ok(()),
    };
    Err(format!("{refusal}; upgrade all nodes first"))
}

/// The refusal of `CLIENT TRACKING` on a node that cannot receive the changes of all shards.
pub(crate) fn tracking_refusal(store: &Store) -> Option<Reply<'static>> {
    (store.format().lacks(Feature::RemoteEvents) && store.replica_statuses().len() < store.shards()).then(|| {
        Reply::error(
            "ERR CLIENT TRACKING is not supported by this node: it lacks a replica of some shards and would miss \
             their changes; upgrade all nodes, or use one with replicas of all shards, see PICCOLO STATUS",
        )
    })
}

/// The refusal of ACL rules that name a command or category which an older node does not know: it would disable the user.
/// Rules are stored by name, so an old category stays valid on such a node, whatever commands it has gained.
pub(crate) fn rules_refusal(
    rules: &[&[u8]],
    catalog: &Catalog,
    format: Format,
) -> Option<Reply<'static>> {
    let is_new = |rule: &&[u8]| names_new_command(rule, catalog, format);
    rules.iter().any(is_new).then(|| {
        Reply::error(format_args!(
            "ERR ACL rules cannot name a newer command while the cluster uses format {format}; upgrade all nodes first"
        ))
    })
}

/// Whether a rule, or a selector of rules, names a command or subcommand that the format lacks, or a category of only such.
fn names_new_command(rule: &[u8], catalog: &Catalog, format: Format) -> bool {
    let rule = String::from_utf8_lossy(rule);
    let words = rule
        .split_ascii_whitespace()
        .map(|word| word.trim_matches(['(', ')']));
    let mut names = words.filter_map(|word| word.strip_prefix(['+', '-']));
    names.any(|name| {
        if let Some(category) = name.strip_prefix('@') {
            return Categories::by_name(category.as_bytes()).is_some_and(|category| {
                let names = catalog.in_category(category);
                let mut specs = names.filter_map(|name| catalog.by_name(name.as_bytes()));
                specs.all(|spec| is_new(spec, format))
            });
        }
        // The part after `|` is a subcommand or a first argument.
        let command = name.split('|').next().unwrap_or(name);
        let spec = [name, command]
            .into_iter()
            .find_map(|name| catalog.by_name(name.as_bytes()));
        spec.is_some_and(|spec| is_new(spec, format))
    })
}

fn is_new(spec: &Spec, format: Format) -> bool {
    let is_first = format == Format::V1;
    let (name, subcommand) = spec.name.split_once('|').unzip();
    let name = name.unwrap_or(spec.name);
    if let Some(command) = commands::by_name(name.as_bytes()) {
        return command.in_format(format).is_none()
            || is_first && commands::format1::lacks_subcommand(spec);
    }
    if spec.group == "search" {
        return format.lacks(Feature::Search);
    }
    if format.has(Feature::SubcommandRules) {
        return false;
    }
    let lists = |list: &str, name: &str| list.split(' ').any(|known| known == name);
    let containers = if is_first {
        CONTAINERS
    } else {
        FORMAT2_CONTAINERS
    };
    match containers.iter().find(|(container, _)| *container == name) {
        Some((_, known)) => subcommand.is_some_and(|subcommand| !lists(known, subcommand)),
        None => is_first && !lists(PLAIN, name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::handlers::CATALOG;

    #[test]
    fn rules_of_format_1_are_told_from_newer_ones() {
        let old = "+get -@write +@all +select|0 +script +script|load -client|list +piccolo ~+sentinel +unknown";
        for rule in old.split(' ').chain(["(+get ~a)"]) {
            assert!(
                !names_new_command(rule.as_bytes(), &CATALOG, Format::V1),
                "{rule}"
            );
        }
        let new = "+SENTINEL -sentinel|master +piccolo|verify +script|show -commandlog +module|loadex +trimslots|a";
        for rule in new.split(' ').chain(["(~a +hotkeys)"]) {
            assert!(
                names_new_command(rule.as_bytes(), &CATALOG, Format::V1),
                "{rule}"
            );
        }
        for command in commands::COMMANDS {
            let is_new = names_new_command(
                format!("+{}", command.spec.name).as_bytes(),
                &CATALOG,
                Format::V1,
            );
            assert_eq!(
                is_new,
                command.format() > Format::V1 && command.spec.name != "swapdb",
                "{}",
                command.spec.name
            );
        }
    }
}
