use std::collections::BTreeMap;
use std::pin::pin;
use std::task::{Context, Waker};

use base::Timestamp;

use super::super::config::parameters::PARAMETERS;
use super::data::DataNode;
use super::{Node, TestClient, check, run};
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
    let all = run("HELLO 3\nCONFIG GET *");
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
fn current_values_may_be_set_again() {
    let node = DataNode::new();
    let mut connection = node.node.connect();
    assert_eq!(
        node.run(&mut connection, "CONFIG SET requirepass secret"),
        "+OK\r\n"
    );
    let all = node.run(&mut connection, "CONFIG GET *");
    let values: Vec<&str> = all.split("\r\n").skip(2).step_by(2).collect();
    for pair in values.as_chunks::<2>().0 {
        let line = format!("CONFIG SET {} \"{}\"", pair[0], pair[1]);
        assert_eq!(node.run(&mut connection, &line), "+OK\r\n", "{line}");
    }
    assert_eq!(node.run(&mut connection, "CONFIG GET *"), all);
    assert!(!all.contains("secret"));
    let mut other = node.node.connect();
    assert_eq!(node.run(&mut other, "AUTH secret"), "+OK\r\n");
}

#[test]
fn settings_change_together_or_not_at_all() {
    for shards in [1, 3] {
        let node = DataNode::of_shards(shards);
        let mut connection = node.node.connect();
        let mut run = |line: &str| node.run(&mut connection, line);
        let refused = run("CONFIG SET maxclients 50 hash-max-ziplist-entries 1 port 1");
        assert!(refused.starts_with("-ERR CONFIG SET failed"), "{refused}");
        assert!(run("CONFIG GET maxclients").ends_with("\r\n100\r\n"));
        let set = run("CONFIG SET maxclients 50 hash-max-ziplist-entries 1 slowlog-max-len 7");
        assert_eq!(set, "+OK\r\n");
        assert!(run("CONFIG GET maxclients").ends_with("\r\n50\r\n"));
        assert!(run("CONFIG GET slowlog-max-len").ends_with("\r\n7\r\n"));
        assert_eq!(run("CONFIG GET \"\""), "*0\r\n");
        assert!(run("CONFIG SET \"\" allchannels").starts_with("-ERR Unknown option"));
        assert!(run("CONFIG GET hash-max-listpack-entries").ends_with("\r\n1\r\n"));
        // Keys of all shards.
        for key in ["a", "b", "c", "d", "e"] {
            run(&format!("HSET {key} one 1 two 2"));
            let encoding = run(&format!("OBJECT ENCODING {key}"));
            assert_eq!(encoding, "$9\r\nhashtable\r\n", "{key} of {shards} shards");
        }
    }
}

#[test]
fn settings_change_in_transactions() {
    let node = DataNode::new();
    let mut connection = node.node.connect();
    let lines = "MULTI\nSET a 1\nCONFIG SET timeout 7\nCONFIG SET timeout x\nEXEC";
    let replies = node.run(&mut connection, lines);
    assert!(
        replies.contains("*3\r\n+OK\r\n+OK\r\n-ERR CONFIG SET failed"),
        "{replies}"
    );
    let timeout = node.run(&mut connection, "CONFIG GET timeout");
    assert!(timeout.ends_with("\r\n7\r\n"), "{timeout}");
}

#[test]
fn idle_clients_are_closed_except_subscribers() {
    let node = DataNode::new();
    let shared = node.node.server.shared();
    let mut idle = node.node.connect();
    let mut listening = node.node.connect();
    node.run(&mut listening, "SUBSCRIBE news");
    let is_killed = |connection: &TestClient| {
        let mut context = Context::from_waker(Waker::noop());
        pin!(connection.client.killed())
            .poll(&mut context)
            .is_ready()
    };
    let later = Timestamp::from_millis(shared.now().millis() + 9_500);
    shared.end_idle(later);
    assert!(!is_killed(&idle), "there is no limit");
    assert_eq!(node.run(&mut idle, "CONFIG SET timeout 10"), "+OK\r\n");
    shared.end_idle(later);
    assert!(!is_killed(&idle), "it was not idle for so long");
    assert_eq!(node.run(&mut idle, "CONFIG SET timeout 8"), "+OK\r\n");
    shared.end_idle(later);
    assert!(is_killed(&idle) && !is_killed(&listening));
}

/// The manual's tables of settings.
fn tables() -> String {
    let mut text = String::from("| setting | default | description |\n| --- | --- | --- |\n");
    let name = |setting: &Setting| match setting.older_name {
        "" => format!("`{}`", setting.name),
        older => format!("`{}` (or `{older}`)", setting.name),
    };
    for setting in SETTINGS.iter().filter(|setting| setting.has_effect) {
        let default = match setting.default {
            "" => "none".to_owned(),
            text => format!("`{text}`"),
        };
        text += &format!("| {} | {default} | {} |\n", name(setting), setting.note);
    }
    text += "\n| without effect | why |\n| --- | --- |\n";
    let mut reasons: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for setting in SETTINGS.iter().filter(|setting| !setting.has_effect) {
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
    let mut connection = node.connect();
    connection.run("FOO\nGET a\nPING");
    let info = connection.run("INFO stats errorstats");
    for part in [
        "total_error_replies:2\r\n",
        "total_commands_processed:2\r\n",
        "errorstat_CLUSTERDOWN:count=1\r\n",
        "errorstat_ERR:count=1\r\n",
    ] {
        assert!(info.contains(part), "{part} in {info}");
    }
    assert_eq!(connection.run("CONFIG RESETSTAT"), "+OK\r\n");
    let info = connection.run("INFO stats errorstats");
    assert!(info.contains("total_error_replies:0\r\n") && info.ends_with("# Errorstats\r\n\r\n"));
}

#[test]
fn settings_stand_in_order() {
    assert!(PARAMETERS.is_sorted_by(|one, next| one.name < next.name));
}
