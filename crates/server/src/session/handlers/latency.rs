//! LATENCY: latency spikes and command latency histograms.

use engine::{Reply, Spec, Traits};

use super::argument::{is, map, number, verbatim, word};
use super::{ADMINISTRATION, CONTAINER, SessionCommand, help_of, run_subcommand, specs_with};
use crate::session::Session;
use crate::settings::Number;
use crate::stats::CommandTotals;
use crate::stats::latency::Event;

const SUBCOMMAND: Spec = Spec {
    arity: 2,
    since: "2.8.13",
    tips: &["nondeterministic_output", "request_policy:all_nodes"],
    ..ADMINISTRATION
};

pub(super) const COMMANDS: &[SessionCommand] = &[SessionCommand {
    spec: Spec {
        name: "latency",
        since: "2.8.13",
        summary: "Reports latency spikes and command latencies.",
        subcommands: &specs_with::<{ SUBCOMMANDS.len() }>(
            SUBCOMMANDS,
            Traits::RUNS_WHILE_LOADING.with(Traits::REPORTS),
        ),
        ..CONTAINER
    },
    run: |session, args| run_subcommand(SUBCOMMANDS, session, args),
}];

const SUBCOMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "latency|doctor",
            summary: "Summarizes latency spikes in plain text.",
            ..SUBCOMMAND
        },
        run: doctor,
    },
    SessionCommand {
        spec: Spec {
            name: "latency|graph",
            arity: 3,
            summary: "Draws the recent latency samples of an event.",
            syntax: "event",
            ..SUBCOMMAND
        },
        run: graph,
    },
    help_of("latency|help", "server"),
    SessionCommand {
        spec: Spec {
            name: "latency|histogram",
            arity: -2,
            since: "7.0.0",
            summary: "Returns a latency histogram for each command, with power-of-two buckets in microseconds.",
            complexity: "O(N), N being the number of commands reported",
            syntax: "[command [command ...]]",
            ..SUBCOMMAND
        },
        run: histogram,
    },
    SessionCommand {
        spec: Spec {
            name: "latency|history",
            arity: 3,
            summary: "Returns the latency samples of an event.",
            syntax: "event",
            ..SUBCOMMAND
        },
        run: |session, args| {
            let events = session.shared.latency.events();
            let event = events.iter().find(|(name, _)| name.as_bytes() == args[2]);
            let samples = event.into_iter().flat_map(|(_, event)| event.samples());
            let pair = |(second, millis)| Reply::Array(vec![number(second), number(millis)]);
            Reply::Array(samples.map(pair).collect())
        },
    },
    SessionCommand {
        spec: Spec {
            name: "latency|latest",
            summary: "Returns the latest and the highest sample of each event.",
            ..SUBCOMMAND
        },
        run: |session, _| {
            let events = session.shared.latency.events().into_iter();
            let reported = events.map(|(name, event)| {
                let (second, millis) = event.last();
                let numbers = [second, millis, event.longest].map(number);
                Reply::Array([word(name)].into_iter().chain(numbers).collect())
            });
            Reply::Array(reported.collect())
        },
    },
    SessionCommand {
        spec: Spec {
            name: "latency|reset",
            arity: -2,
            summary: "Clears the samples of the given events, or of all events.",
            syntax: "[event [event ...]]",
            tips: &["request_policy:all_nodes", "response_policy:agg_sum"],
            is_audited: Some(|_| true),
            ..SUBCOMMAND
        },
        run: |session, args| session.shared.latency.reset(&args[2..]).into(),
    },
];

/// `LATENCY HISTOGRAM`. The name of a container selects all its subcommands.
fn histogram(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let calls = session.shared.metrics.totals().calls;
    let reported = |name: &str| match args[2..] {
        [] => true,
        ref wanted => wanted.iter().any(|wanted| {
            let container = name
                .split_once('|')
                .map_or(name, |(container, _)| container);
            is(wanted, name) || is(wanted, container)
        }),
    };
    let calls = calls.into_iter();
    let reported = calls.filter(|(name, command)| command.nanos > 0 && reported(name));
    Reply::Map(
        reported
            .map(|(name, command)| (word(name), metrics(&command)))
            .collect(),
    )
}

fn metrics(command: &CommandTotals) -> Reply<'static> {
    let limits = command.latencies.by_doubling().into_iter();
    let limits = limits.map(|(micros, calls)| (number(micros), number(calls)));
    map(vec![
        ("calls", number(command.calls)),
        ("histogram_usec", Reply::Map(limits.collect())),
    ])
}

/// The graph's width in samples, with the newest on the right.
const WIDTH: usize = 80;
const HEIGHT: u64 = 4;

fn graph(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let events = session.shared.latency.events();
    let found = events.iter().find(|(name, _)| is(args[2], name));
    let Some((name, event)) = found else {
        return Reply::error(format_args!(
            "ERR No samples available for event '{}'",
            super::argument::shown(args[2])
        ));
    };
    verbatim(drawn(name, event, session.shared.now().millis() / 1000))
}

fn drawn(name: &str, event: &Event, now: u64) -> String {
    let samples: Vec<(u64, u64)> = event.samples().collect();
    let samples = &samples[samples.len().saturating_sub(WIDTH)..];
    let most = samples.iter().map(|(_, millis)| *millis).max().unwrap_or(0);
    let least = samples.iter().map(|(_, millis)| *millis).min().unwrap_or(0);
    let longest = event.longest;
    let mut text =
        format!("{name} - high {most} ms, low {least} ms (all time high {longest} ms)\n");
    text.push_str(&"-".repeat(WIDTH));
    text.push('\n');
    for row in (0..HEIGHT).rev() {
        let bar = |(_, millis): &(u64, u64)| {
            let height = (millis - least) * HEIGHT / (most - least).max(1);
            if height > row || row == 0 { '#' } else { ' ' }
        };
        let line: String = samples.iter().map(bar).collect();
        text.push_str(line.trim_end());
        text.push('\n');
    }
    let first = samples
        .first()
        .map_or(0, |(second, _)| now.saturating_sub(*second));
    text.push_str(&format!("\nthe first column is {first} seconds ago\n"));
    text
}

fn doctor(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    let shared = &session.shared;
    let mut text = String::new();
    let threshold = shared.settings.number(Number::LatencyMonitorThreshold);
    if threshold == 0 {
        text.push_str(
            "Latency monitoring is off. Enable it with CONFIG SET latency-monitor-threshold <milliseconds>.\n",
        );
    }
    let events = shared.latency.events();
    if events.is_empty() && threshold > 0 {
        text.push_str(&format!("No event took {threshold} ms or longer.\n"));
    }
    for (kind, event) in &events {
        let samples = event.samples().count() as u64;
        let sum: u64 = event.samples().map(|(_, millis)| millis).sum();
        text.push_str(&format!(
            "{kind}: {samples} times, {} ms on average, {} ms at most. {}\n",
            sum / samples.max(1),
            event.longest,
            match *kind {
                "command" => "SLOWLOG GET lists the slow commands.",
                _ => "These commands are normally fast: they waited for the disk, other nodes or a CPU. Check the \
                    nodes with PICCOLO STATUS.",
            }
        ));
    }
    verbatim(text)
}
