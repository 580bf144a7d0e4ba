// Charts of this node's load.

import { POLL_TIMEOUT_MS, request } from '../api.js';
import { Chart } from '../chart.js';
import { h, select } from '../dom.js';
import { bytes, compact, latency } from '../format.js';

/** @type {Record<string, import('../chart.js').Spec>} */
export const CHARTS = {
  throughput: { title: 'Throughput', unit: 'commands/s', format: compact, series: { reads: 'Reads', writes: 'Writes' } },
  tail: { title: 'Latency', unit: '99th percentile', format: latency, series: { read_p99: 'Reads', write_p99: 'Writes' } },
  memory: { title: 'Memory', unit: 'bytes', format: bytes, series: { memory: 'Data', resident: 'Process' } },
  median: { title: 'Latency', unit: 'median', format: latency, series: { read_p50: 'Reads', write_p50: 'Writes' } },
  traffic: { title: 'Client traffic', unit: 'bytes/s', format: bytes, series: { input: 'Received', output: 'Sent' } },
  clients: { title: 'Clients', unit: 'connections', format: compact, series: { clients: 'Connected' } },
};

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
  const minutes = select('Time range', [['2', 'Last 2 minutes'], ['10', 'Last 10 minutes'], ['60', 'Last hour']]);
  const draw = () => charts.forEach((chart) => chart.show(samples, Number(minutes.value) * 60_000));
  minutes.onchange = draw;
  return {
    element: h('div', 'stack',
      h('div', 'row', h('p', 'muted grow', 'Commands count on the node that their client is connected to.'), minutes),
      h('div', 'charts large', ...charts.map((chart) => chart.element))),
    refresh: () => pollHistory().then(draw),
  };
}
