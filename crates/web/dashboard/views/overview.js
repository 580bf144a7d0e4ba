// Health at a glance.

import { Chart } from '../chart.js';
import { STATES, events, hasLeader, status } from '../cluster.js';
import { card, h, notice, patch } from '../dom.js';
import { bytes, clock, duration, integer, plural } from '../format.js';
import { icon } from '../icons.js';
import { CHARTS, pollHistory } from './metrics.js';
import { nodesCard } from './nodes.js';
import { resizeCard } from './resize.js';
import { replicaBadges } from './shards.js';

const SPAN_MS = 120_000;
const SHARDS_SHOWN = 4;

/** @type {(label: string, value: string, detail: string, isBad?: boolean) => HTMLElement} */
function stat(label, value, detail, isBad) {
  return h('div', 'stat', h('small', '', label), h('strong', isBad ? 'bad' : '', value), h('span', 'muted', detail));
}

/** @type {(status: import('../cluster.js').Status, latest?: import('../chart.js').Sample) => HTMLElement} */
function healthCard({ cluster, nodes, shards, backup }, latest) {
  const [label, tone, meaning] = STATES[cluster.state];
  const down = nodes.filter((node) => !node.alive).length;
  const led = shards.filter(hasLeader).length;
  const short = shards.filter((shard) => shard.voters.some((voter) => !voter.alive)).length;
  const lags = shards.flatMap((shard) => shard.voters.flatMap((voter) => voter.lag ?? []));
  return h('section', 'card health',
    h('div', 'row', h('span', `seal ${tone}`, icon(tone)), stat('Cluster', label, meaning)),
    stat('Live nodes', `${nodes.length - down} / ${nodes.length}`, `${down} down`, down > 0),
    stat('Shards led', `${led} / ${shards.length}`, `${short} under-replicated`, led < shards.length),
    stat('Highest lag', integer(lags.length ? Math.max(...lags) : null), 'log entries'),
    backup && stat('Backup', backup.newest_point_unix_ms ? duration(backup.age_seconds) : 'none', 'age of the newest point', Boolean(backup.error)),
    stat('Keys on this node', integer(latest?.keys), `${bytes(latest?.memory)} in memory`));
}

/** @param {import('../cluster.js').Shard[]} shards */
function shardsCard(shards) {
  const rows = shards.slice(0, SHARDS_SHOWN).map((shard) =>
    h('li', '', h('b', '', `Shard ${shard.shard}`), replicaBadges(shard)));
  const link = h('a', { href: '#shards' }, `View ${plural(shards.length, 'shard')}`);
  return card('Replicas', link, h('ul', 'lines', ...rows));
}

function eventsCard() {
  const rows = events.map(({ time, tone, text }) =>
    h('li', `dot ${tone}`, h('span', 'grow', text), h('time', 'muted', clock(time))));
  const list = rows.length ? h('ul', 'lines', ...rows) : h('p', 'empty', 'No node or leader has changed.');
  return card('Events', 'since this page was loaded', list);
}

/** @returns {import('../dom.js').View} */
export function overview() {
  const specs = [CHARTS.throughput, CHARTS.tail, CHARTS.memory];
  const charts = specs.map((spec) => new Chart({ ...spec, unit: `${spec.unit}, this node` }));
  const [above, below] = [h('div', 'stack'), h('div', 'stack')];
  return {
    element: h('div', 'stack', above, h('div', 'charts', ...charts.map((chart) => chart.element)), below),
    async refresh() {
      const [now, samples] = [status(), await pollHistory()];
      const conflicts = now.conflicts.map(({ message, advice }) => `${message}; ${advice}`);
      const warnings = [now.cluster.state === 'forming' && now.cluster.forming, ...conflicts, ...(now.warnings ?? [])];
      patch(above, healthCard(now, samples.at(-1)), ...warnings.map((text) => text && notice(text, 'warn')));
      patch(below, resizeCard(now), nodesCard(now), h('div', 'halves', shardsCard(now.shards), eventsCard()));
      charts.forEach((chart) => chart.show(samples, SPAN_MS));
    },
  };
}
