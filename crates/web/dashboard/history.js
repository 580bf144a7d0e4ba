// The load samples of all nodes, and how each chart combines them.

import { POLL_TIMEOUT_MS, request } from './api.js';
import { bytes, compact, latency, percent } from './format.js';
import { Source } from './source.js';

/**
 * @typedef {Record<string, number | null | undefined>} Sample See src/history/sample.rs.
 * @typedef {{ time: number, nodes: Record<string, Sample> }} Frame By node id. A node that is down is missing.
 * @typedef {(samples: Sample[]) => number | null} Measure Null if no sample has a value.
 * @typedef {import('./chart.js').Axis & { title: string, unit: string, scope: string, series: Record<string, Measure> }} Metric
 */

const INTERVAL_MS = 2000;

/** @type {(range: () => number) => Source<Frame[]>} The frames of the last `range()` seconds, oldest first. */
export function historySource(range) {
  let loaded = { seconds: 0, frames: /** @type {Frame[]} */ ([]) };
  return new Source('the metrics', async () => {
    const seconds = range();
    const known = seconds > loaded.seconds ? [] : loaded.frames;
    const path = `dashboard/cluster?after=${known.at(-1)?.time ?? 0}&seconds=${seconds}`;
    // A whole hour is several megabytes.
    const response = await request(path, {}, known.length ? POLL_TIMEOUT_MS : 12 * POLL_TIMEOUT_MS);
    /** @type {Frame[]} */
    const fresh = await response.json();
    const all = known.filter(({ time }) => time < (fresh[0]?.time ?? Infinity)).concat(fresh);
    loaded = { seconds, frames: all.filter(({ time }) => time >= all[all.length - 1].time - 1000 * seconds) };
    return loaded.frames;
  }, INTERVAL_MS);
}

/** @param {number[]} values */
export const total = (values) => values.reduce((a, b) => a + b, 0);

/** @type {(combine: (values: number[]) => number) => (field: string | ((sample: Sample) => number | null)) => Measure} */
const measure = (combine) => (field) => (samples) => {
  const values = samples.flatMap((sample) => (typeof field === 'string' ? sample[field] : field(sample)) ?? []);
  return values.length ? combine(values) : null;
};
export const sum = measure(total);
export const highest = measure((values) => Math.max(...values));

/** @type {(field: string, ...weights: string[]) => Measure} */
const weightedMean = (field, ...weights) => (samples) => {
  /** @param {Sample} sample */
  const weight = (sample) => (sample[field] == null ? 0 : total(weights.map((name) => sample[name] ?? 0)));
  const all = total(samples.map(weight));
  return all ? total(samples.map((sample) => (sample[field] ?? 0) * weight(sample))) / all : null;
};

/** @type {(field: string, limit: string) => (sample: Sample) => number | null} */
export const percentOf = (field, limit) => ({ [field]: used, [limit]: most }) => (used != null && most ? (100 * used) / most : null);

const SUMMED = { scope: 'all nodes', format: compact };
const SLOWEST = { scope: 'slowest node', format: latency };
const SHARE = { format: percent, top: 100 };

/** @satisfies {Record<string, Metric>} */
export const METRICS = {
  throughput: { ...SUMMED, title: 'Throughput', unit: 'commands/s', series: { Reads: sum('reads'), Writes: sum('writes') } },
  tail: { ...SLOWEST, title: 'Latency', unit: 'p99', series: { Reads: highest('read_p99'), Writes: highest('write_p99') } },
  errors: { ...SUMMED, title: 'Errors', unit: 'replies/s', series: { Errors: sum('errors') } },
  cpu: { ...SHARE, title: 'CPU', unit: 'share of cores', scope: 'busiest node', series: { Used: highest(percentOf('cpu', 'cores')) } },
  fsync: { ...SLOWEST, title: 'Fsync time', unit: 'mean', series: { Log: highest('fsync') } },
  limit: {
    ...SHARE,
    title: 'Memory limit',
    unit: 'used',
    scope: 'fullest node',
    series: { Used: highest(percentOf('memory', 'memory_limit')), Process: highest(percentOf('resident', 'resident_limit')) },
  },
  memory: { ...SUMMED, title: 'Memory', unit: 'with replicas', format: bytes, series: { Used: sum('memory'), Process: sum('resident') } },
  median: { ...SLOWEST, title: 'Median latency', unit: 'p50', series: { Reads: highest('read_p50'), Writes: highest('write_p50') } },
  traffic: { ...SUMMED, title: 'Client traffic', unit: 'bytes/s', format: bytes, series: { Received: sum('input'), Sent: sum('output') } },
  clients: { ...SUMMED, title: 'Clients', unit: 'connections', series: { Connected: sum('clients') } },
};

/** @type {Metric[]} For clusters with tiering. */
export const TIERING_METRICS = [
  { ...SUMMED, title: 'Tiers', unit: 'with replicas', format: bytes, series: { Memory: sum('memory'), Cold: sum('cold'), Files: sum('segment_files') } },
  { ...SUMMED, ...SHARE, title: 'Hit rate', unit: 'reads', series: { 'From memory': weightedMean('hit_rate', 'lookups') } },
  { ...SLOWEST, title: 'Disk read time', unit: 'mean', series: { Values: highest('disk_read') } },
];

/** @type {Metric[]} For clusters with several shards. */
export const CROSS_SHARD_METRICS = [
  { ...SUMMED, ...SHARE, title: 'Across shards', unit: 'share', series: { Commands: weightedMean('cross_shard', 'reads', 'writes') } },
  { ...SUMMED, title: 'Contention', unit: 'per second', series: { 'Lock waits': sum('lock_waits'), Conflicts: sum('conflicts') } },
  { ...SUMMED, title: 'Lock wait time', unit: 'mean', format: latency, series: { Wait: weightedMean('lock_wait', 'lock_waits') } },
  {
    ...SUMMED,
    title: 'Transactions',
    unit: 'on leaders',
    series: { 'Lock holders': sum('lock_holders'), 'Decision records': sum('decision_records') },
  },
];

/** @type {(frames: Frame[], label: string, of: Measure, node?: string) => import('./chart.js').Line} Of all nodes by default. */
export function line(frames, label, of, node) {
  return { label, values: frames.map(({ nodes }) => of(node ? [nodes[node] ?? {}] : Object.values(nodes))) };
}

/** @type {(frames: Frame[], metric: Metric, node?: { id: string, name: string }) => import('./chart.js').Plot} */
export function plot(frames, metric, node) {
  const lines = Object.entries(metric.series).map(([label, of]) => line(frames, label, of, node?.id));
  return { ...metric, caption: `${metric.unit}, ${node?.name ?? metric.scope}`, lines };
}
