use super::{Node, RUN_ID, check, run};

#[test]
fn sections_are_chosen_by_name() {
    check(&[
        ("INFO foo", "$0\r\n\r\n"),
        (
            "INFO cluster",
            "$30\r\n# Cluster\r\ncluster_enabled:0\r\n\r\n",
        ),
        (
            "INFO KEYSPACE foo cluster Cluster",
            "$44\r\n# Cluster\r\ncluster_enabled:0\r\n\r\n# Keyspace\r\n\r\n",
        ),
    ]);
    assert!(
        run("HELLO 3\nINFO cluster").ends_with("=34\r\ntxt:# Cluster\r\ncluster_enabled:0\r\n\r\n")
    );
}

/// The section headings in the reply to `line`.
fn titles(line: &str) -> Vec<String> {
    let info = run(line);
    let titles = info.lines().filter_map(|line| line.strip_prefix("# "));
    titles.map(Into::into).collect()
}

#[test]
fn per_command_sections_appear_only_on_request() {
    let all = [
        "Server",
        "Clients",
        "Memory",
        "Persistence",
        "Tiering",
        "Stats",
        "Replication",
        "CPU",
        "Modules",
        "Commandstats",
        "Errorstats",
        "Latencystats",
        "Cluster",
        "Keyspace",
        "Piccolo",
        "Search",
    ];
    for line in [
        "INFO all",
        "INFO everything",
        "INFO default commandstats latencystats search",
    ] {
        assert_eq!(titles(line), all, "{line}");
    }
    let by_default = all
        .into_iter()
        .filter(|title| !["Commandstats", "Latencystats", "Search"].contains(title));
    let by_default: Vec<&str> = by_default.collect();
    for line in ["INFO", "INFO default"] {
        assert_eq!(titles(line), by_default, "{line}");
    }
}

#[test]
fn fields_are_lines_under_the_names_of_redis() {
    for line in ["INFO", "INFO all"] {
        let info = run(line);
        for field in [
            "redis_version:8.8.0",
            "server_name:piccolo",
            "redis_mode:standalone",
            &format!("run_id:{RUN_ID}"),
            "tcp_port:6379",
            "connected_clients:1",
            "maxclients:100",
            "used_memory:0",
            "maxmemory_policy:noeviction",
            "loading:0",
            "role:master",
        ] {
            assert!(
                info.contains(&format!("\n{field}\r\n")),
                "{field} in {info}"
            );
        }
        let section_lines = info.split("\r\n").skip(1);
        for line in section_lines.filter(|line| !line.is_empty() && !line.starts_with("# ")) {
            assert!(line.contains(':') && !line.contains(['\r', '\n']), "{line}");
        }
    }
}

#[test]
fn the_piccolo_section_reports_the_node_and_its_peers() {
    let expected = "# Piccolo\r\npiccolo_version:1.2.3\r\nnode_id:00000000abc00000\r\nnode_name:a\r\n\
                    peer_address:127.0.0.1:19919\r\nredis_address:127.0.0.1:6379\r\n\
                    http_address:127.0.0.1:8379\r\n\
                    cluster_id:\r\ncluster_state:forming\r\nnodes_known:3\r\nnodes_alive:2\r\nshards:0\r\n\
                    shards_led:0\r\nfsync:everysec\r\n\
                    peer0:name=b,address=127.0.0.1:19920,state=connected,rtt_us=120\r\n\
                    peer1:name=c_d  role:slave,address=127.0.0.1:19920,state=connected,rtt_us=-1\r\n";
    let reply = run("INFO piccolo");
    assert_eq!(reply, format!("${}\r\n{expected}\r\n", expected.len()));
}

/// The lines of a reply that begin with `start`.
fn lines<'r>(reply: &'r str, start: &str) -> Vec<&'r str> {
    reply
        .lines()
        .filter(|line| line.starts_with(start))
        .collect()
}

#[test]
fn calls_are_counted_by_outcome() {
    let node = Node::new(None);
    let mut connection = node.connect();
    connection.run("PING\nPING\nPING a b\nCLIENT ID\nCLIENT ID 1\nCLIENT NO\nGET\nFOO\nAUTH x");
    let info = connection.run("INFO stats commandstats errorstats");
    assert_eq!(
        lines(&info, "total_commands"),
        ["total_commands_processed:5"]
    );
    assert_eq!(lines(&info, "total_error"), ["total_error_replies:6"]);
    assert_eq!(lines(&info, "errorstat_"), ["errorstat_ERR:count=6"]);
    let ends = |start: &str| -> Vec<String> {
        let lines = lines(&info, start).into_iter();
        lines
            .map(|line| {
                let mut fields = line.split(',');
                let calls = fields.next().unwrap().to_owned();
                fields.skip(2).fold(calls, |all, field| all + "," + field)
            })
            .collect()
    };
    assert_eq!(
        ends("cmdstat_"),
        [
            "cmdstat_auth:calls=1,rejected_calls=0,failed_calls=1",
            "cmdstat_client|id:calls=1,rejected_calls=1,failed_calls=0",
            "cmdstat_get:calls=0,rejected_calls=1,failed_calls=0",
            "cmdstat_ping:calls=3,rejected_calls=0,failed_calls=1",
        ]
    );
}

#[test]
fn a_transaction_counts_with_what_it_runs() {
    let node = Node::new(None);
    let mut connection = node.connect();
    connection
        .run("MULTI\nPING\nCLIENT ID\nSELECT 99\nEXEC\nMULTI\nFOO\nEXEC\nMULTI\nPING\nDISCARD");
    let info = connection.run("INFO commandstats errorstats");
    for (command, metrics) in [
        ("multi", "calls=3,rejected_calls=0,failed_calls=0"),
        ("exec", "calls=2,rejected_calls=0,failed_calls=1"),
        ("ping", "calls=1,rejected_calls=0,failed_calls=0"),
        ("client|id", "calls=1,rejected_calls=0,failed_calls=0"),
        ("select", "calls=1,rejected_calls=0,failed_calls=1"),
    ] {
        let found = lines(&info, &format!("cmdstat_{command}:"));
        let (calls, rest) = metrics.split_once(',').unwrap();
        assert_eq!(found.len(), 1, "{command} in {info}");
        assert!(
            found[0].contains(&format!(":{calls},")) && found[0].ends_with(rest),
            "{}",
            found[0]
        );
    }
    assert_eq!(
        lines(&info, "errorstat_"),
        ["errorstat_ERR:count=2", "errorstat_EXECABORT:count=1"]
    );
}

#[test]
fn latencies_are_reported_until_resetstat() {
    let node = Node::new(None);
    let mut connection = node.connect();
    let mut told = |lines_before: &str| {
        let info = connection.run(&format!("{lines_before}\nINFO latencystats"));
        let found = lines(&info, "latency_percentiles_usec_ping:");
        let shown = found.first().map(|line| {
            let metrics = line.split_once(':').unwrap().1.split(',');
            let names = metrics.map(|figure| figure.split_once('=').unwrap().0);
            names.collect::<Vec<_>>().join(" ")
        });
        shown.unwrap_or_default()
    };
    assert_eq!(told("PING"), "p50 p99 p99.9");
    assert_eq!(told("CONFIG RESETSTAT"), "");
}
