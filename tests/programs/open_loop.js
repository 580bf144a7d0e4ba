// Sends requests at fixed rates without waiting for replies, and prints the latencies as a JSON array of steps. Argument: a Plan as JSON.
const { once } = require('node:events');
const { performance } = require('node:perf_hooks');
const { setTimeout: sleep } = require('node:timers/promises');
const { Worker, isMainThread, parentPort } = require('node:worker_threads');

/**
 * @typedef {import('./open_loop_loads').Load} Load
 * @typedef {import('./open_loop_loads').Servers & {load: string, rate: number | null, seconds: number}} Plan Without a rate, it is a sweep.
 * @typedef {{rate: number, median: number, p99: number, isOverloaded: boolean, isSustained: boolean, generatorShare: number}} Step
 */

/** A step stops sending when a request has waited so long. */
const OVERLOADED_MS = 250;
const SUSTAINED_P99_MS = 100;
const TIMEOUT_MS = 60_000;
const SHORTEST_TICK_MS = 0.25;
const LONE_REQUESTS = 31;
/** Followers finish their syncs in this time. */
const LONE_PAUSE_MS = 15;
const WARM_UP = { bursts: 5, requests: 10 };
/** The rates of a sweep. It first tries every STRIDE-th, a power of two. */
const RATES = Array.from({ length: 49 }, (_, index) => [100, 120, 140, 170][index % 4] << (index >> 2));
const STRIDE = 8;

/** @returns {number} Milliseconds on a clock that all threads share. */
const now = () => Number(process.hrtime.bigint()) / 1e6;

/**
 * Runs in the ticker thread, and posts a message at each tick until `stop` is set. Timers would be up to 1 ms late.
 * @param {{start: number, interval: number, stop: Int32Array}} schedule
 */
function tick({ start, interval, stop }) {
  for (let due = start; Atomics.load(stop, 0) === 0; due += interval) {
    while (now() < due) Atomics.wait(stop, 0, 0, due - now());
    parentPort?.postMessage(null);
  }
}

/**
 * @param {number} rate
 * @param {number[]} latencies
 * @returns {Step}
 */
function summarize(rate, latencies, isOverloaded = false, generatorShare = 0) {
  const sorted = Float64Array.from(latencies).sort();
  const [median, p99] = [0.5, 0.99].map((share) => sorted[Math.ceil(share * sorted.length) - 1]);
  return { rate, median, p99, isOverloaded, isSustained: !isOverloaded && p99 <= SUSTAINED_P99_MS, generatorShare };
}

/**
 * @param {Load} load
 * @returns {Promise<Step>}
 */
async function lone(load) {
  const latencies = [];
  while (latencies.length < LONE_REQUESTS) {
    await sleep(LONE_PAUSE_MS);
    const start = now();
    await load.send();
    latencies.push(now() - start);
  }
  return summarize(0, latencies);
}

/**
 * Offers a rate, and waits for all replies. A latency counts from the time at which its request was due.
 * @param {Load} load
 * @param {Worker} ticker
 * @param {number} rate
 * @param {number} seconds
 * @returns {Promise<Step>}
 */
async function offer(load, ticker, rate, seconds) {
  const [total, interval] = [Math.ceil(rate * seconds), 1000 / rate];
  const [start, usage] = [now() + 1, performance.eventLoopUtilization()];
  const stop = new Int32Array(new SharedArrayBuffer(4));
  /** @type {number[]} */
  const latencies = [];
  let sent = 0;
  /** @type {(index: number) => number} */
  const age = (index) => now() - start - index * interval;
  /** @type {() => boolean} */
  const sendsMore = () => sent < total && age(latencies.length) < OVERLOADED_MS;
  ticker.postMessage({ start, interval: Math.max(interval, SHORTEST_TICK_MS), stop });
  do {
    await once(ticker, 'message');
    const dueCount = Math.min(total, age(0) / interval);
    while (sent < dueCount) {
      const index = sent++;
      load.send().then(() => latencies.push(age(index)));
    }
    // Ticks that have queued up must not keep the event loop from reading replies.
    await new Promise(setImmediate);
  } while (sendsMore());
  Atomics.store(stop, 0, 1);
  const { utilization } = performance.eventLoopUtilization(usage);
  while (latencies.length < sent) await sleep(5);
  return summarize(rate, latencies, sent < total, utilization);
}

/**
 * Raises the rate until it is not sustained, bisects the last interval, and then fills in the bend of the curve.
 * @param {(rate: number) => Promise<Step>} measure
 * @returns {Promise<Step[]>}
 */
async function sweep(measure) {
  /** @type {Step[]} */
  const steps = [];
  let highest = -STRIDE;
  for (let stride = STRIDE; stride >= 1 && RATES[highest + stride]; ) {
    let step = await measure(RATES[highest + stride]);
    // One pause, such as for compiling the client's code, must not end the ascent.
    if (!step.isSustained && stride === STRIDE) step = await measure(step.rate);
    steps.push(step);
    if (step.isSustained) highest += stride;
    if (!step.isSustained || stride < STRIDE) stride /= 2;
  }
  for (const rate of RATES.slice(Math.max(0, highest - STRIDE / 2), Math.max(0, highest))) {
    if (!steps.some((step) => step.rate === rate)) steps.push(await measure(rate));
  }
  return steps;
}

/** @param {Plan} plan */
async function main(plan) {
  const timeout = setTimeout(() => fail(new Error('timed out waiting for replies')), plan.seconds * 1000 + TIMEOUT_MS);
  const ticker = new Worker(__filename);
  const [, load] = await Promise.all([once(ticker, 'online'), require('./open_loop_loads').loads[plan.load](plan)]);
  for (let burst = 0; burst < WARM_UP.bursts; burst++) await Promise.all(Array.from({ length: WARM_UP.requests }, load.send));
  /** @param {number} rate */
  const measure = (rate) => {
    timeout.refresh();
    return offer(load, ticker, rate, plan.seconds);
  };
  const steps = plan.rate ? [await lone(load), await measure(plan.rate)] : await sweep(measure);
  await load.verify();
  console.log(JSON.stringify(steps));
  process.exit(0);
}

/**
 * Prints one line, because xtask reports only the last.
 * @param {Error} error
 */
function fail(error) {
  console.error(String(error).replace(/\s+/g, ' '));
  process.exit(1);
}

if (isMainThread) {
  process.on('uncaughtException', fail);
  main(JSON.parse(process.argv[2]));
} else {
  parentPort?.on('message', tick);
}
