use std::collections::BTreeMap;
use std::pin::pin;
use std::task::{Context, Waker};

use base::Timestamp;

use super::super::config::parameters::PARAMETERS;
use super::data::DataNode;
use super::{Node, Talk, check, say};
use crate::settings::table::{SETTINGS, Setting};

#[test]
fn settings_are_found_by_name_and_pattern() {
    check(&[
        ("CONFIG GET foo", "*0\r\n"),
        (
            "CONFIG GET MaxClients",
            "*2\r\n$10\r\nMaxClients\r\n$3\r\n100\r\n",
        ),
        (
            "CONFIG GET maxmemor[y] maxmemory",
            "*2\r\n$9\r\nmaxmemory\r\n$1\r\n0\r\n",
        ),
        (
            "CONFIG GET MAXMEM*icy port",
            "*4\r\n$16\r\nmaxmemory-policy\r\n$10\r\nnoeviction\r\n$4\r\nport\r\n$4\r\n6379\r\n",
        ),
        (
            "CONFIG GET lua-time-limit *listpack-size",
            "*4\r\n$14\r\nlua-time-limit\r\n$4\r\n5000\r\n$22\r\nlist-max-listpack-size\r\n\
             $2\r\n-2\r\n",
        ),
        ("CONFIG GET save", "*2\r\n$4\r\nsave\r\n$0\r\n\r\n"),
        (
            "CONFIG GET appendfsync",
            "*2\r\n$11\r\nappendfsync\r\n$8\r\neverysec\r\n",
        ),
        (
            "CONFIG GET",
            "-ERR wrong number of arguments for 'config|get' command\r\n",
        ),
        (
            "CONFIG FOO",
            "-ERR unknown subcommand 'FOO'. Try CONFIG HELP.\r\n",
        ),
    ]);
    let all = say("HELLO 3\nCONFIG GET *");
    let former = SETTINGS
        .iter()
        .filter(|setting| !setting.older_name.is_empty());
    let count = PARAMETERS.len() + SETTINGS.len() + former.count();
    assert!(all.contains(&format!("\r\n%{count}\r\n")));
}

#[test]
fn settings_are_refused_as_redis_refuses_them() {
    let failed = |name: &str, why: &str| {
        format!("-ERR CONFIG SET failed (possibly related to argument '{name}') - {why}\r\n")
    };
    check(&[
        (
            "CONFIG SET foo bar",
            "-ERR Unknown option or number of arguments for CONFIG SET - 'foo'\r\n",
        ),
        (
            "CONFIG SET foo",
            "-ERR wrong number of arguments for 'config|set' command\r\n",
        ),
        ("CONFIG SET maxmemory 0 timeout", "-ERR syntax error\r\n"),
        (
            "CONFIG SET maxclients 0",
            &failed(
                "maxclients",
                "argument must be between 1 and 4294967295 inclusive",
            ),
        ),
        (
            "CONFIG SET maxclients x",
            &failed("maxclients", "argument couldn't be parsed into an integer"),
        ),
        (
            "CONFIG SET maxclients 10 MAXCLIENTS 20",
            &failed("maxclients", "duplicate parameter"),
        ),
        (
            "CONFIG SET port 7000",
            &failed(
                "port",
                "it can only be set at startup; set redis.bind_port in the configuration",
            ),
        ),
        (
            "CONFIG SET Timeout -1",
            &failed(
                "timeout",
                "argument must be between 0 and 2147483647 inclusive",
            ),
        ),
        (
            "CONFIG SET timeout 7",
            "-CLUSTERDOWN no founder was met\r\n",
        ),
        ("CONFIG REWRITE", "+OK\r\n"),
    ]);
}

#[test]
fn what_is_in_force_may_be_set_again() {
    let node = DataNode::new();
    let mut talk = node.node.connect();
    assert_eq!(
        node.say(&mut talk, "CONFIG SET requirepass secret"),
        "+OK\r\n"
    );
    let all = node.say(&mut talk, "CONFIG GET *");
    let values: Vec<&str> = all.split("\r\n").skip(2).step_by(2).collect();
    for pair in values.as_chunks::<2>().0 {
        let line = format!("CONFIG SET {} \"{}\"", pair[0], pair[1]);
        assert_eq!(node.say(&mut talk, &line), "+OK\r\n", "{line}");
    }
    assert_eq!(node.say(&mut talk, "CONFIG GET *"), all);
    assert!(!all.contains("secret"));
    let mut other = node.node.connect();
    assert_eq!(node.say(&mut other, "AUTH secret"), "+OK\r\n");
}

#[test]
fn settings_change_together_or_not_at_all() {
    for shards in [1, 3] {
        let node = DataNode::of_shards(shards);
        let mut talk = node.node.connect();
        let mut say = |line: &str| node.say(&mut talk, line);
        let refused = say("CONFIG SET maxclients 50 hash-max-ziplist-entries 1 port 1");
        assert!(refused.starts_with("-ERR CONFIG SET failed"), "{refused}");
        assert!(say("CONFIG GET maxclients").ends_with("\r\n100\r\n"));
        let set = say("CONFIG SET maxclients 50 hash-max-ziplist-entries 1 slowlog-max-len 7");
        assert_eq!(set, "+OK\r\n");
        assert!(say("CONFIG GET maxclients").ends_with("\r\n50\r\n"));
        assert!(say("CONFIG GET slowlog-max-len").ends_with("\r\n7\r\n"));
        assert_eq!(say("CONFIG GET \"\""), "*0\r\n");
        assert!(say("CONFIG SET \"\" allchannels").starts_with("-ERR Unknown option"));
        assert!(say("CONFIG GET hash-max-listpack-entries").ends_with("\r\n1\r\n"));
        // Keys of all shards.
        for key in ["a", "b", "c", "d", "e"] {
            say(&format!("HSET {key} one 1 two 2"));
            let encoding = say(&format!("OBJECT ENCODING {key}"));
            assert_eq!(encoding, "$9\r\nhashtable\r\n", "{key} of {shards} shards");
        }
    }
}

#[test]
fn settings_change_in_transactions() {
    let node = DataNode::new();
    let mut talk = node.node.connect();
    let lines = "MULTI\nSET a 1\nCONFIG SET timeout 7\nCONFIG SET timeout x\nEXEC";
    let replies = node.say(&mut talk, lines);
    assert!(
        replies.contains("*3\r\n+OK\r\n+OK\r\n-ERR CONFIG SET failed"),
        "{replies}"
    );
    let timeout = node.say(&mut talk, "CONFIG GET timeout");
    assert!(timeout.ends_with("\r\n7\r\n"), "{timeout}");
}

#[test]
fn idle_clients_are_hung_up_on_but_for_those_who_listen() {
    let node = DataNode::new();
    let shared = node.node.server.shared();
    let mut idle = node.node.connect();
    let mut listening = node.node.connect();
    node.say(&mut listening, "SUBSCRIBE news");
    let is_killed = |talk: &Talk| {
        let mut context = Context::from_waker(Waker::noop());
        pin!(talk.client.killed()).poll(&mut context).is_ready()
    };
    let later = Timestamp::from_millis(shared.now().millis() + 9_500);
    shared.end_idle(later);
    assert!(!is_killed(&idle), "there is no limit");
    assert_eq!(node.say(&mut idle, "CONFIG SET timeout 10"), "+OK\r\n");
    shared.end_idle(later);
    assert!(!is_killed(&idle), "it was not idle for so long");
    assert_eq!(node.say(&mut idle, "CONFIG SET timeout 8"), "+OK\r\n");
    shared.end_idle(later);
    assert!(is_killed(&idle) && !is_killed(&listening));
}

/// The tables of the settings as the documentation has them.
fn tables() -> String {
    let mut text = String::from("| setting | default | description |\n| --- | --- | --- |\n");
    let name = |setting: &Setting| match setting.older_name {
        "" => format!("`{}`", setting.name),
        older => format!("`{}` (or `{older}`)", setting.name),
    };
    for setting in SETTINGS.iter().filter(|setting| setting.in_force) {
        let default = match setting.default {
            "" => "none".to_owned(),
            text => format!("`{text}`"),
        };
        text += &format!("| {} | {default} | {} |\n", name(setting), setting.note);
    }
    text += "\n| without effect | why |\n| --- | --- |\n";
    let mut reasons: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for setting in SETTINGS.iter().filter(|setting| !setting.in_force) {
        let names = reasons.entry(setting.note).or_default();
        names.push(name(setting));
    }
    for (why, names) in reasons {
        text += &format!("| {} | {why} |\n", names.join(", "));
    }
    text
}

#[test]
fn the_documentation_has_all_settings() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md");
    let documentation = std::fs::read_to_string(path).unwrap();
    let tables = tables();
    assert!(
        documentation.contains(&tables),
        "it is to have these tables:\n{tables}"
    );
}

#[test]
fn counters_are_set_to_zero() {
    let node = Node::new(None);
    let mut talk = node.connect();
    talk.say("FOO\nGET a\nPING");
    let info = talk.say("INFO stats errorstats");
    for part in [
        "total_error_replies:2\r\n",
        "total_commands_processed:2\r\n",
        "errorstat_CLUSTERDOWN:count=1\r\n",
        "errorstat_ERR:count=1\r\n",
    ] {
        assert!(info.contains(part), "{part} in {info}");
    }
    assert_eq!(talk.say("CONFIG RESETSTAT"), "+OK\r\n");
    let info = talk.say("INFO stats errorstats");
    assert!(info.contains("total_error_replies:0\r\n") && info.ends_with("# Errorstats\r\n\r\n"));
}

#[test]
fn settings_stand_in_order() {
    assert!(PARAMETERS.is_sorted_by(|one, next| one.name < next.name));
}
