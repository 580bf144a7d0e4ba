//! The limits of reads and replies: a write that has run keeps its reply, and replicas that answer nobody stop at the same command.

use base::Format;

use super::*;
use crate::request::Ticket;

const MIB: usize = 1 << 20;

/// Calls end with `;`. `BIG` stands for a value of 1 MiB, and `~` for a space within an argument.
fn for_each_call(calls: &str, mut visit: impl FnMut(&'static Command, &[&[u8]])) {
    for call in calls.split_terminator(';') {
        let word = |word: &str| match word {
            "BIG" => vec![b'x'; MIB],
            _ => word.replace('~', " ").into_bytes(),
        };
        let words: Vec<Vec<u8>> = call.split(' ').map(word).collect();
        let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        visit(engine::by_name(args[0]).unwrap(), &args);
    }
}

fn pipeline(calls: &str) -> Commands {
    let mut commands = Commands::default();
    for_each_call(calls, |command, args| {
        commands.push(command, Db::default(), args);
    });
    commands
}

fn multi(calls: &str) -> Commands {
    let mut queued = Vec::new();
    for_each_call(calls, |command, args| {
        engine::log::encode(&mut queued, command.id, Db::default(), &args[1..]);
    });
    Commands::at_once(&EXEC, Db::default(), &[b"exec", b"", &queued])
}

struct Replicas {
    format: Format,
    in_flight: u16,
    leader: ShardState,
    follower: ShardState,
}

impl Replicas {
    fn new(format: Format, calls: &str) -> Replicas {
        let mut replicas = Replicas {
            format,
            in_flight: 0,
            leader: ShardState::new(1),
            follower: ShardState::new(1),
        };
        replicas.apply(pipeline(calls));
        replicas
    }

    /// Applies an entry of one request. Returns its replies as runs of equal ones, such as `3 big, 1 halt`.
    fn apply(&mut self, commands: Commands) -> String {
        let (mut bytes, mut effects) = (Vec::new(), Effects::default());
        let header = BatchHeader {
            format: self.format,
            in_flight: self.in_flight,
            ..BatchHeader::new(Timestamp::from_millis(1), 1)
        };
        header.encode(&mut bytes);
        bytes.extend_from_slice(&commands.writes);
        replay(
            1,
            &bytes,
            &mut self.follower,
            &mut effects,
            &mut |_, rest| rest(),
        );
        let (ticket, keyspace) = (Ticket(0), &mut self.leader);
        let mut batch = Batch::begin(1, &bytes, vec![Request { ticket, commands }], keyspace);
        batch
            .run(
                &bytes,
                std::iter::empty(),
                &mut { UNLIMITED },
                keyspace,
                &mut effects,
            )
            .unwrap();
        assert_eq!(self.leader.data_bytes(), self.follower.data_bytes());
        let mut replies = effects.responses.remove(0).outcome.unwrap();
        if let [Reply::Array(all)] = &mut replies[..] {
            replies = std::mem::take(all);
        }
        let kind = |reply: &Reply<'_>| match reply {
            Reply::Halted(_) => "halt".to_owned(),
            Reply::Integer(number) => format!("={number}"),
            Reply::Error(text) => text.split([':', ',', '.']).next().unwrap().to_owned(),
            _ if reply.size_bytes() > MIB => "big".to_owned(),
            _ => "small".to_owned(),
        };
        let kinds: Vec<String> = replies.iter().map(kind).collect();
        let runs = kinds
            .chunk_by(String::eq)
            .map(|run| format!("{} {}", run.len(), run[0]));
        runs.collect::<Vec<_>>().join(", ")
    }
}

#[test]
fn writes_halt_once_their_entry_has_returned_too_much() {
    for (format, replies, left) in [
        (Format::V3, "64 big, 6 halt", "1 =6"),
        (Format::V2, "70 big", "1 =0"),
    ] {
        let mut replicas = Replicas::new(format, &"rpush l BIG;".repeat(70));
        assert_eq!(replicas.apply(pipeline(&"lpop l;".repeat(70))), replies);
        assert_eq!(replicas.apply(multi("llen l")), left);
    }
}

#[test]
fn the_entries_in_flight_share_the_limit_on_replies() {
    let mut replicas = Replicas::new(Format::LATEST, &"rpush l BIG;".repeat(110));
    let pops = |count| pipeline(&"lpop l;".repeat(count));
    assert_eq!(replicas.apply(pops(40)), "40 big");
    replicas.in_flight = 1;
    assert_eq!(replicas.apply(pops(40)), "24 big, 16 halt");
    replicas.in_flight = 2;
    assert_eq!(replicas.apply(pipeline("rpush n 1;lpop l")), "1 =1, 1 halt");
    // The leader has applied the first of them.
    assert_eq!(replicas.apply(pops(41)), "40 big, 1 halt");
    replicas.in_flight = 0;
    assert_eq!(replicas.apply(multi("llen l")), "1 =6");
    assert_eq!(replicas.leader.recent_replies.bytes(9), 0);
}

#[test]
fn large_reads_do_not_displace_the_reply_of_a_write() {
    let mut replicas = Replicas::new(Format::LATEST, "set a BIG;rpush l BIG BIG");
    // Reads get 256 MiB and the size of the data.
    let calls = "get a;".repeat(261) + "lpop l;get a";
    assert_eq!(
        replicas.apply(pipeline(&calls)),
        "260 big, 1 ERR not executed, 1 big, 1 halt"
    );
    replicas.apply(pipeline("rpush l BIG"));
    // In a transaction, the reads have the limit of the entry instead.
    assert_eq!(replicas.apply(multi(&calls)), "263 big");
    replicas.apply(pipeline("rpush l BIG"));
    let calls = "lpop l;".to_owned() + &"get a;".repeat(261);
    assert_eq!(replicas.apply(multi(&calls)), "262 big");
}

#[test]
fn reads_get_all_that_later_writes_remove_even_without_free_memory() {
    for request in [pipeline, multi] {
        let mut replicas = Replicas::new(Format::LATEST, &"rpush l BIG;".repeat(270));
        replicas.leader.set_free_memory(4 * MIB);
        let replies = replicas.apply(request(&"lindex l 0;ltrim l 1 -1;".repeat(270)));
        assert_eq!(replies, ["1 big, 1 small"; 270].join(", "));
    }
}

#[test]
fn reads_before_a_write_stay_within_the_free_memory() {
    let mut replicas = Replicas::new(Format::LATEST, &"rpush l BIG;".repeat(20));
    replicas.leader.set_free_memory(12 * MIB);
    let replies = replicas.apply(pipeline(&("lindex l 0;".repeat(270) + "incr n")));
    assert_eq!(replies, "260 big, 10 ERR not executed, 1 =1");
}

#[test]
fn the_large_reads_of_one_request_cost_the_next_one_nothing() {
    let served = vec![Reply::bulk(b"small"), Reply::ONE];
    // An aborted transaction halts the rest of its entry, which may be of its pipeline.
    for (request, format, expected) in [
        (
            pipeline as fn(&str) -> Commands,
            Format::LATEST,
            served.clone(),
        ),
        (multi, Format::V4, served),
        (multi, Format::LATEST, vec![Halt::Again.reply()]),
    ] {
        let mut keyspace = Replicas::new(Format::LATEST, "set big BIG;set job small").leader;
        keyspace.set_free_memory(0);
        let (mut bytes, mut header) = (Vec::new(), BatchHeader::new(Timestamp::from_millis(1), 1));
        (header.format, header.budget.hard_bytes) = (format, keyspace.data_bytes() + MIB);
        header.encode(&mut bytes);
        let calls = [
            "get big;".repeat(70) + "del other",
            "get job;del job".into(),
        ];
        let requests = (0..)
            .map(Ticket)
            .zip(calls.map(|it| request(&it)))
            .map(|(ticket, commands)| {
                bytes.extend_from_slice(&commands.writes);
                Request { ticket, commands }
            })
            .collect();
        let (mut batch, mut effects) = (
            Batch::begin(1, &bytes, requests, &mut keyspace),
            Effects::default(),
        );
        batch
            .run(
                &bytes,
                std::iter::empty(),
                &mut { UNLIMITED },
                &mut keyspace,
                &mut effects,
            )
            .unwrap();
        let mut replies = effects.responses.pop().unwrap().outcome.unwrap();
        if let [Reply::Array(inner)] = &mut replies[..] {
            replies = std::mem::take(inner);
        }
        assert_eq!(replies, expected);
    }
}

#[test]
fn a_read_after_a_refused_one_gets_its_own_reply() {
    let mut replicas = Replicas::new(Format::LATEST, &("rpush l BIG;".repeat(20) + "set a BIG"));
    replicas.leader.set_free_memory(0);
    let calls = "get a;".repeat(258) + "del l;strlen a;incr n";
    assert_eq!(
        replicas.apply(pipeline(&calls)),
        "257 big, 1 ERR not executed, 1 =1, 1 =1048576, 1 =1"
    );
}

#[test]
fn a_small_value_is_read_after_large_ones_were_read_and_deleted() {
    for request in [pipeline, multi] {
        let calls = "rpush l BIG;".repeat(258) + "set small 1";
        let mut replicas = Replicas::new(Format::LATEST, &calls);
        let replies = replicas.apply(request("lrange l 0 -1;del l;strlen small;del small"));
        assert_eq!(replies, "1 big, 3 =1");
    }
}

#[test]
fn a_transaction_returns_all_that_it_removes_and_repeats_only_so_much() {
    for (format, replies) in [
        (Format::V4, "193 big, 8 ERR not executed"),
        (
            Format::LATEST,
            "1 EXECABORT Transaction discarded because of",
        ),
    ] {
        let mut replicas = Replicas::new(format, &"rpush l BIG;".repeat(201));
        assert_eq!(replicas.apply(multi(&"lpop l;".repeat(200))), "200 big");
        let calls = "lmove l l left right;".repeat(200) + "lpop l";
        assert_eq!(replicas.apply(multi(&calls)), replies);
        assert_eq!(replicas.apply(multi("llen l")), "1 =1");
    }
}

#[test]
fn a_script_whose_reply_is_too_large_removes_nothing() {
    let script = "eval local~v,t=redis.call('lpop','l'),{}~for~i=1,130~do~t[i]=v~end~return~t 0";
    for (format, reply, left) in [
        (
            Format::LATEST,
            "1 ERR the script's reply exceeds 128 MiB",
            "1 =1",
        ),
        (Format::V2, "1 ERR the script was run", "1 =0"),
    ] {
        let mut replicas = Replicas::new(format, "rpush l BIG");
        assert_eq!(replicas.apply(pipeline(script)), reply);
        assert_eq!(replicas.apply(multi("llen l")), left);
    }
}

#[test]
fn writes_halt_behind_a_read_only_script_whose_reply_is_too_large() {
    let script = "local~v,t=redis.call('get','a'),{}~for~i=1,130~do~t[i]=v~end~return~t";
    for (script, replies) in [
        (script, "1 ERR the script's reply exceeds 128 MiB, 1 halt"),
        ("return~{err='ERR~own'}", "1 ERR own, 1 =1"),
    ] {
        let mut commands = Commands::default();
        for_each_call(&format!("eval_ro {script} 0"), |command, args| {
            let (logged, args) = engine::logged_script(command, args);
            commands.push(logged, Db::default(), &args);
        });
        for_each_call("del a", |it, args| commands.push(it, Db::default(), args));
        let mut replicas = Replicas::new(Format::LATEST, "set a BIG");
        assert_eq!(replicas.apply(commands), replies);
    }
}

#[test]
fn a_worker_runs_the_reads_behind_a_script() {
    let reads = pipeline("eval_ro return~1 0;exists key;eval_ro return~2 0;");
    let now = Timestamp::from_millis(1);
    let replies = read_all(
        &reads,
        &ShardState::new(1),
        now,
        0,
        &mut { UNLIMITED },
        None,
    );
    assert_eq!(replies, Some([1, 0, 2].map(Reply::Integer).into()));
}

#[test]
fn only_reads_of_values_join_the_slow_reads() {
    let is_answered = |command: &'static Command| {
        let args = [command.spec.name.as_bytes(), b""];
        let args = &args[..command.spec.arity as usize];
        let reads = Commands::at_once(command, Db::default(), args);
        read_all(
            &reads,
            &ShardState::new(1),
            Timestamp::ZERO,
            0,
            &mut 0,
            None,
        )
        .is_some()
    };
    assert!(!is_answered(engine::by_name(b"get").unwrap()));
    for command in [
        &cross::mark::MARK,
        &cross::EXPECT,
        &cross::protocol::AWAIT,
        &engine::messages::BARRIER,
    ] {
        assert!(is_answered(command), "{}", command.spec.name);
    }
}

#[test]
fn only_reads_of_values_need_a_job_once_the_allowance_is_spent() {
    let state = ShardState::new(1);
    let reads = [
        engine::by_name(b"get").unwrap(),
        &engine::libraries::GENERATION,
        &engine::transaction::WATCH,
        &engine::watch::ASK,
    ];
    let jobs = reads.iter().filter(|read| {
        let args = [read.spec.name.as_bytes(), b"k"];
        let commands = Commands::at_once(read, Db::default(), &args);
        read_all(&commands, &state, Timestamp::ZERO, 0, &mut 0, None).is_none()
    });
    assert_eq!(Vec::from_iter(jobs.map(|it| it.spec.name)), ["get"]);
}
