//! Runs seeds and tells what they found: what `cargo xtask sim` starts.

// The one place that looks at real clocks and starts threads: each run stays a function of its seed.
#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use sim::fault::ProtocolStep;
use sim::invariants::Violation;
use sim::invariants::indexes::SearchCounts;
use sim::plan::{Disaster, Plan, file};
use sim::planted::Planted;
use sim::process::TieringCounts;
use sim::run::run;
use sim::run::shrink::shrink;
use sim::world::scale::{self, ScaleReport};

const USAGE: &str = "\
sim [--seeds N] [--seed S] [--minutes M] [--threads T] [--transactions] [--resizes] [--table] [--calls] [--archive] [--pubsub] [--failovers] [--outages] [--slow] [--memory] [--disasters] [--search] [--tiering] [--scarce] [--planted BUG] [--trace] [--digests] [--keep-going] [--save FILE]
sim --plan FILE [--planted BUG]
sim --scale NODES:SHARDS[,NODES:SHARDS...] [--seed S]

  --seeds N     number of seeds [default: 1000]
  --seed S      first seed [default: 1]
  --minutes M   starts no new seed after M minutes
  --threads T   number of parallel runs [default: one per CPU]
  --transactions  gives every seed the multi-key workload, instead of one in five
  --resizes     gives every seed that workload and resizes, instead of one in ten
  --table       gives every seed the workload of the whole command table, instead of one in ten
  --calls       gives every seed exports, saves, waits and broadcasts, instead of one in ten
  --archive     gives every seed those and a continuous backup, instead of one in twenty
  --pubsub      gives every seed publishers and subscribers, instead of one in five
  --failovers   lets one node at a time fail under load, which no client of another node may notice
  --outages     stops the majority for longer than clients wait before they resend, instead of in one seed of twenty
  --slow        keeps machines slow or hung, and demands progress from the others meanwhile
  --memory      writes several times as much as maxmemory or the memory guard allows
  --disasters   runs only the disasters: lost majorities, quarantines, and reverted disks beside an archive
  --search      runs only searches, and writes that move documents into and out of their results
  --scarce      also varies the spare memory of each node, down to none
  --tiering     also keeps values on disk, with cold, hot and random replicas
  --planted B   injects bug B; a failure is expected
  --trace       prints the trace of the first seed
  --digests     prints a hash of each seed's replies and states, to compare two builds
  --save FILE   writes the shortest failing plan to FILE
  --plan FILE   runs a stored plan and prints its trace
  --scale SIZES forms and rebalances a cluster of each size without faults, and prints its traffic;
                3 to 255 nodes, 1 to 1024 shards
  --keep-going  continues after a failure, without shrinking it";

/// How many runs the search for the shortest trace may take.
const SHRINK_RUNS: usize = 2_000;

struct Options {
    seeds: u64,
    first: u64,
    minutes: Option<u64>,
    threads: usize,
    transactions: bool,
    resizes: bool,
    table: bool,
    calls: bool,
    archive: bool,
    pubsub: bool,
    failovers: bool,
    outages: bool,
    slow: bool,
    memory: bool,
    disasters: bool,
    search: bool,
    tiering: bool,
    scarce: bool,
    planted: Option<Planted>,
    trace: bool,
    digests: bool,
    keep_going: bool,
    plan: Option<PathBuf>,
    save: Option<PathBuf>,
    scale: Vec<(u8, u32)>,
}

impl Options {
    fn plan_of(&self, seed: u64) -> Plan {
        let plan = match self.transactions {
            _ if self.table => Plan::with_table(seed),
            _ if self.failovers => Plan::with_failovers(seed),
            _ if self.outages => Plan::with_outage(seed),
            _ if self.slow => Plan::with_slow_machines(seed),
            _ if self.memory => Plan::with_memory_limit(seed),
            _ if self.disasters => Plan::with_disaster(seed),
            _ if self.search => Plan::with_search(seed),
            _ if self.pubsub => Plan::with_pubsub(seed),
            _ if self.archive => Plan::with_archive(seed),
            _ if self.calls => Plan::with_calls(seed),
            _ if self.resizes => Plan::with_resizes(seed),
            true => Plan::with_transactions(seed),
            false => Plan::of(seed),
        };
        let plan = Plan {
            scarce_memory: self.scarce,
            ..plan
        };
        if self.tiering {
            plan.with_tiering()
        } else {
            plan
        }
    }
}

fn parse(arguments: &[String]) -> Option<Options> {
    let mut options = Options {
        seeds: 1000,
        first: 1,
        minutes: None,
        threads: std::thread::available_parallelism().map_or(1, usize::from),
        transactions: false,
        resizes: false,
        table: false,
        calls: false,
        archive: false,
        pubsub: false,
        failovers: false,
        outages: false,
        slow: false,
        memory: false,
        disasters: false,
        search: false,
        tiering: false,
        scarce: false,
        planted: None,
        trace: false,
        digests: false,
        keep_going: false,
        plan: None,
        save: None,
        scale: Vec::new(),
    };
    let mut arguments = arguments.iter();
    let mut seeds = None;
    while let Some(argument) = arguments.next() {
        let mut number = || arguments.next()?.parse::<u64>().ok();
        match argument.as_str() {
            "--seeds" => seeds = Some(number()?),
            "--seed" => options.first = number()?,
            "--minutes" => options.minutes = Some(number()?),
            "--threads" => options.threads = number()?.clamp(1, 64) as usize,
            "--planted" => {
                let name = arguments.next()?;
                let found = Planted::ALL
                    .into_iter()
                    .find(|bug| format!("{bug:?}") == *name);
                options.planted = Some(found?);
            }
            "--plan" => options.plan = Some(arguments.next()?.into()),
            "--scale" => {
                let sizes = arguments.next()?.split(',').map(parse_size);
                options.scale = sizes.collect::<Option<_>>()?;
            }
            "--save" => options.save = Some(arguments.next()?.into()),
            "--transactions" => options.transactions = true,
            "--resizes" => options.resizes = true,
            "--table" => options.table = true,
            "--calls" => options.calls = true,
            "--scarce" => options.scarce = true,
            "--tiering" => options.tiering = true,
            "--slow" => options.slow = true,
            "--memory" => options.memory = true,
            "--disasters" => options.disasters = true,
            "--search" => options.search = true,
            "--failovers" => options.failovers = true,
            "--outages" => options.outages = true,
            "--pubsub" => options.pubsub = true,
            "--archive" => options.archive = true,
            "--trace" => options.trace = true,
            "--digests" => options.digests = true,
            "--keep-going" => options.keep_going = true,
            _ => return None,
        }
    }
    options.seeds = seeds.unwrap_or(if options.minutes.is_some() {
        u64::MAX / 2
    } else {
        options.seeds
    });
    Some(options)
}

fn parse_size(text: &str) -> Option<(u8, u32)> {
    let (nodes, shards) = text.split_once(':')?;
    let (nodes, shards) = (nodes.parse().ok()?, shards.parse().ok()?);
    (nodes >= 3 && (1..=cluster_map::SHARDS_MAX).contains(&shards)).then_some((nodes, shards))
}

fn run_scale(options: &Options) -> ExitCode {
    println!("{}", ScaleReport::HEAD);
    for &(nodes, shards) in &options.scale {
        match scale::run(nodes, shards, options.first) {
            Ok(report) => println!("{report}"),
            Err(violation) => {
                println!("{nodes} nodes and {shards} shards: {violation}");
                return ExitCode::FAILURE;
            }
        }
    }
    println!("{:.0} CPU seconds", cpu_seconds());
    ExitCode::SUCCESS
}

/// What all threads have found so far.
#[derive(Default)]
struct Found {
    failures: Vec<(u64, Violation)>,
    simulated: Duration,
    answered: u64,
    unknown: u64,
    refused: u64,
    transactions: u64,
    committed: u64,
    handovers: u64,
    undecided: u64,
    compared: usize,
    exports: u64,
    lossy: u64,
    tiering: TieringCounts,
    searches: SearchCounts,
    runs: u64,
    /// The number of runs with a crash at each step of the commit protocol.
    crashed_at: BTreeMap<ProtocolStep, u64>,
    /// The number of runs with each disaster, and of those with an archive among them.
    disasters: BTreeMap<Disaster, (u64, u64)>,
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some(options) = parse(&arguments) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    if let Some(path) = &options.plan {
        return match read_plan(path) {
            Ok(plan) => trace(&plan, options.planted),
            Err(error) => {
                eprintln!("cannot read the plan {}: {error}", path.display());
                ExitCode::from(2)
            }
        };
    }
    if !options.scale.is_empty() {
        return run_scale(&options);
    }
    if options.trace {
        return trace(&options.plan_of(options.first), options.planted);
    }
    let began = Instant::now();
    let found = search(&options, began);
    println!(
        "{} seeds in {:.1} s: {:.0} simulated seconds, {:.0} per CPU second; {} operations answered, {} \
         unknown, {} refused; {} multi-key transactions committed; {} batches of slots moved; {} entries committed; {} writes repeated by the oracle; {} exports checked; {} histories undecided; {} runs lost writes to a majority's power cut",
        found.runs,
        began.elapsed().as_secs_f64(),
        found.simulated.as_secs_f64(),
        found.simulated.as_secs_f64() / cpu_seconds(),
        found.answered,
        found.unknown,
        found.refused,
        found.transactions,
        found.handovers,
        found.committed,
        found.compared,
        found.exports,
        found.undecided,
        found.lossy
    );
    println!(
        "crashes at steps of the commit protocol: {:?}",
        found.crashed_at
    );
    println!("disasters (all, beside an archive): {:?}", found.disasters);
    if options.search {
        println!("{:?}", found.searches);
    }
    if options.tiering {
        println!("{:?}", found.tiering);
    }
    let Some((seed, violation)) = found.failures.first() else {
        return ExitCode::SUCCESS;
    };
    if !options.keep_going {
        let least = tell_shortest(*seed, violation, &options);
        if let Some(path) = &options.save
            && let Err(error) = fs::write(path, file::encode(&least))
        {
            eprintln!("cannot write the plan {}: {error}", path.display());
        }
    }
    ExitCode::FAILURE
}

fn read_plan(path: &Path) -> Result<Plan, Box<dyn Error>> {
    Ok(file::decode(&fs::read_to_string(path)?)?)
}

fn trace(plan: &Plan, planted: Option<Planted>) -> ExitCode {
    let outcome = run(plan, planted, true);
    for line in &outcome.trace {
        println!("{line}");
    }
    println!("{:?}", outcome.result);
    match outcome.result {
        Ok(_) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// What this process has used.
fn cpu_seconds() -> f64 {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    used.tv_sec as f64 + used.tv_nsec as f64 / 1e9
}

fn search(options: &Options, began: Instant) -> Found {
    let next = AtomicU64::new(options.first);
    let is_over = AtomicBool::new(false);
    let found = Mutex::new(Found::default());
    let last = options.first.saturating_add(options.seeds);
    let limit = options
        .minutes
        .map(|minutes| Duration::from_secs(60 * minutes));
    std::thread::scope(|scope| {
        for _ in 0..options.threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let is_late = limit.is_some_and(|limit| began.elapsed() >= limit);
                    if seed >= last || is_late || is_over.load(Ordering::Relaxed) {
                        return;
                    }
                    let plan = options.plan_of(seed);
                    let result = run(&plan, options.planted, false).result;
                    let mut found = found.lock().expect("no thread panics with it");
                    found.runs += 1;
                    match result {
                        Ok(report) => {
                            if options.digests {
                                println!("digest {seed} {:016x}", report.digest);
                            }
                            found.simulated += report.simulated;
                            found.exports += report.finished.node_calls.exports;
                            found.answered += report.calls.answered;
                            found.unknown += report.calls.unknown;
                            found.refused += report.calls.refused;
                            found.transactions += report.transactions.answered;
                            found.handovers += report.handovers;
                            found.committed += report.committed;
                            found.undecided += u64::from(report.finished.undecided);
                            found.compared += report.finished.compared;
                            for (step, _) in report.crashed_at {
                                *found.crashed_at.entry(step).or_default() += 1;
                            }
                            if let Some(disaster) = report.disaster {
                                let counts = found.disasters.entry(disaster).or_default();
                                *counts = (counts.0 + 1, counts.1 + u64::from(plan.archive));
                            }
                            found.tiering.fetches += report.tiering.fetches;
                            found.tiering.compactions += report.tiering.compactions;
                            found.tiering.flips += report.tiering.flips;
                            found.searches += report.searches;
                            found.lossy += u64::from(report.lost_writes);
                        }
                        Err(violation) => {
                            println!("seed {seed}: {violation}");
                            found.failures.push((seed, violation));
                            is_over.store(!options.keep_going, Ordering::Relaxed);
                        }
                    }
                }
            });
        }
    });
    let mut found = found.into_inner().expect("no thread panics with it");
    found.failures.sort_by_key(|(seed, _)| *seed);
    found
}

/// Looks for the shortest run that fails in the same way, and tells all that happens in it.
fn tell_shortest(seed: u64, violation: &Violation, options: &Options) -> Plan {
    println!("\nseed {seed} fails: {violation}\nlooking for the shortest run that does...");
    let (plan, planted) = (options.plan_of(seed), options.planted);
    let least = shrink(&plan, planted, violation.invariant, SHRINK_RUNS);
    println!(
        "{} of {} faults and {} of {} requests are enough:",
        least.faults.len(),
        plan.faults.len(),
        least.requests.len(),
        plan.requests.len()
    );
    let outcome = run(&least, planted, true);
    for line in &outcome.trace {
        println!("{line}");
    }
    for (at, fault) in &least.faults {
        println!("fault at {:.4}: {fault:?}", at.as_secs_f64());
    }
    let flag = if options.transactions {
        " --transactions"
    } else {
        ""
    };
    println!("again: cargo xtask sim --seed {seed} --seeds 1{flag} [--save FILE]");
    least
}
