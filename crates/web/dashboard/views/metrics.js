// Charts of this node's load.

import { POLL_TIMEOUT_MS, request } from '../api.js';
import { Chart } from '../chart.js';
import { h, select } from '../dom.js';
import { bytes, compact, latency, percent } from '../format.js';

/** @type {Record<string, import('../chart.js').Spec>} */
export const CHARTS = {
  throughput: { title: 'Throughput', unit: 'commands/s', format: compact, series: { reads: 'Reads', writes: 'Writes' } },
  tail: { title: 'Latency', unit: '99th percentile', format: latency, series: { read_p99: 'Reads', write_p99: 'Writes' } },
  memory: { title: 'Memory', unit: 'bytes', format: bytes, series: { memory: 'Data', resident: 'Process' } },
  median: { title: 'Latency', unit: 'median', format: latency, series: { read_p50: 'Reads', write_p50: 'Writes' } },
  traffic: { title: 'Client traffic', unit: 'bytes/s', format: bytes, series: { input: 'Received', output: 'Sent' } },
  clients: { title: 'Clients', unit: 'connections', format: compact, series: { clients: 'Connected' } },
};

/**
 * For clusters with several shards.
 * @type {import('../chart.js').Spec[]}
 */
const CROSS_SHARD_CHARTS = [
  { title: 'Across shards', unit: 'share of commands', format: percent, series: { cross_shard: 'Commands' } },
  { title: 'Contention', unit: 'per second', format: compact, series: { lock_waits: 'Lock waits', conflicts: 'Conflicts' } },
  { title: 'Lock waits', unit: 'mean duration', format: latency, series: { lock_wait: 'Wait' } },
  {
    title: 'Transaction state',
    unit: 'on the shards led here',
    format: compact,
    series: { lock_holders: 'Lock holders', decision_records: 'Decision records' },
  },
];

const HOUR_MS = 3_600_000;
/** @type {import('../chart.js').Sample[]} */
let samples = [];

/** The samples of the last hour, oldest first. */
export async function pollHistory() {
  const known = samples;
  const response = await request(`dashboard/history?after=${known.at(-1)?.time ?? 0}`, {}, POLL_TIMEOUT_MS);
  const all = known.concat(await response.json());
  samples = all.filter(({ time }) => time >= all[all.length - 1].time - HOUR_MS);
  return samples;
}

/** @returns {import('../dom.js').View} */
export function metrics() {
  const charts = Object.values(CHARTS).map((spec) => new Chart(spec));
  const crossShard = CROSS_SHARD_CHARTS.map((spec) => new Chart(spec));
  const optional = h('div', 'charts large', ...crossShard.map((chart) => chart.element));
  optional.hidden = true;
  const minutes = select('Time range', [['2', 'Last 2 minutes'], ['10', 'Last 10 minutes'], ['60', 'Last hour']]);
  const draw = () => {
    optional.hidden = samples.at(-1)?.lock_holders === undefined;
    const shown = optional.hidden ? charts : [...charts, ...crossShard];
    shown.forEach((chart) => chart.show(samples, Number(minutes.value) * 60_000));
  };
  minutes.onchange = draw;
  return {
    element: h('div', 'stack',
      h('div', 'row', h('p', 'muted grow', 'Commands count on the node that their client is connected to.'), minutes),
      h('div', 'charts large', ...charts.map((chart) => chart.element)), optional),
    refresh: () => pollHistory().then(draw),
  };
}
