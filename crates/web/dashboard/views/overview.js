// Health at a glance. Alerts come first, so that they are on the first screen of a phone.

import { ChartGrid } from '../chart.js';
import { STATES, hasLeader, hasQuorum, status } from '../cluster.js';
import { card, h, patch } from '../dom.js';
import { bytes, duration, integer } from '../format.js';
import { METRICS, historySource, plot, total } from '../history.js';
import { icon } from '../icons.js';
import { infoSource } from '../source.js';
import { alertList } from './alerts.js';
import { backupAlerts, isBehind } from './backups.js';
import { eventList, eventSource } from './events.js';
import { spanningAlerts } from './families.js';
import { faultAlerts, memoryAlerts } from './faults.js';
import { importAlerts } from './imports.js';
import { nodesCard, tieringCard } from './nodes.js';
import { resizeCard } from './resize.js';
import { scriptAlerts } from './scripts.js';
import { placementCard } from './shards.js';

/** @import { Status } from '../cluster.js' */

const RANGE_SECONDS = 120;
const EVENTS_SHOWN = 20;
const CHARTS = [{ ...METRICS.throughput, series: { ...METRICS.throughput.series, ...METRICS.errors.series } }, METRICS.tail, METRICS.memory];

/** @type {(label: string, value: string, detail: string, isBad?: boolean) => HTMLElement} */
function stat(label, value, detail, isBad) {
  return h('div', 'stat', h('small', '', label), h('strong', isBad ? 'bad' : '', value), h('span', 'muted', detail));
}

/** @param {Status} now */
function clusterStats({ cluster, nodes, shards, backup }) {
  const [label, tone, meaning] = STATES[cluster.state];
  const down = nodes.filter((node) => !node.alive).length;
  const serving = shards.filter((shard) => hasLeader(shard) && hasQuorum(shard) && !shard.busy).length;
  const lags = shards.flatMap((shard) => shard.voters.flatMap((voter) => (voter.alive ? voter.lag ?? [] : [])));
  return [
    h('div', 'row', h('span', `seal ${tone}`, icon(tone)), stat('Cluster', label, meaning)),
    stat('Live nodes', `${nodes.length - down} / ${nodes.length}`, `${down} down`, down > 0),
    stat('Shards serving', `${serving} / ${shards.length}`, `highest lag ${integer(lags.length ? Math.max(...lags) : null)}`, serving < shards.length),
    backup
      ? stat('Backup', backup.newest_point_unix_ms ? `${duration(backup.age_seconds)} ago` : 'Unknown', 'newest point', isBehind(backup))
      : stat('Backup', 'Off', 'no restore points'),
  ];
}

/** @type {(info?: Record<string, string>, now?: Status) => HTMLElement} */
function keysStat(info, now) {
  const counts = Object.values(info ?? {}).map((value) => Number(/^keys=(\d+)/.exec(value)?.[1] ?? 0));
  const size = now ? `${bytes(total(now.shards.map((shard) => shard.data_bytes ?? 0)))} of data` : 'in all shards';
  const isExact = !now || (!now.resize && now.shards.every(hasLeader));
  return stat('Keys', integer(info && total(counts)), isExact ? size : 'approximate');
}

/** @returns {import('../dom.js').View} */
export function overview() {
  const [history, events] = [historySource(() => RANGE_SECONDS), eventSource(EVENTS_SHOWN)];
  const info = infoSource('the key count', ['keyspace', 'memory']);
  const [alerts, above, charts, below] = [h('div'), h('div', 'stack'), new ChartGrid(), h('div', 'stack')];
  function draw() {
    const [now, frames] = [status.value, history.value];
    const samples = frames?.at(-1)?.nodes ?? {};
    const ofStatus = now
      ? [faultAlerts(now), scriptAlerts(now), memoryAlerts(now.nodes, samples, info.value), backupAlerts(now), spanningAlerts(now)]
      : [];
    patch(alerts, alertList([...ofStatus.flat(), ...importAlerts(now?.imports ?? [], Object.values(samples))]));
    patch(above,
      (now || info.value) && h('section', 'card health', ...(now ? clusterStats(now) : []), keysStat(info.value, now)),
      now && resizeCard(now));
    charts.show(frames ? CHARTS.map((metric) => plot(frames, metric)) : [], frames ?? [], RANGE_SECONDS);
    patch(below, now && nodesCard(now, samples), now && tieringCard(now), h('div', 'halves',
      now && placementCard(now),
      events.value && card('Latest events', h('a', { href: '#events' }, 'View all'), eventList(events.value, 'No events yet.'))));
  }
  return { element: h('div', 'stack', alerts, above, charts.element, below), sources: [status, history, info, events], draw };
}
