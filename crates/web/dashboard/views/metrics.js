// Charts of the cluster's load: combined, with one line per node, or of a single node.

import { ChartGrid } from '../chart.js';
import { byName, status } from '../cluster.js';
import { h, patch, select } from '../dom.js';
import { CROSS_SHARD_METRICS, METRICS, TIERING_METRICS, historySource, line, plot } from '../history.js';

/** @import { Frame, Metric } from '../history.js' */

/** @param {Frame[]} frames Their nodes go by id if the status is denied, or if they have left. */
function nodesOf(frames) {
  const names = new Map(status.value?.nodes.map(({ id, name }) => [id, name]));
  const ids = new Set([...names.keys(), ...frames.flatMap(({ nodes }) => Object.keys(nodes))]);
  return [...ids].map((id) => ({ id, name: names.get(id) ?? id.slice(0, 8) })).sort(byName);
}

/** @type {(frames: Frame[], metric: Metric, nodes: ReturnType<typeof nodesOf>) => import('../chart.js').Plot[]} */
function comparisons(frames, metric, nodes) {
  return Object.entries(metric.series).map(([label, of], _, all) => ({
    ...metric,
    title: all.length > 1 ? `${metric.title}: ${label.toLowerCase()}` : metric.title,
    caption: metric.unit,
    lines: nodes.map(({ id, name }) => line(frames, name, of, id)),
  }));
}

/** @returns {import('../dom.js').View} */
export function metrics() {
  const range = select('Time range', [['120', 'Last 2 minutes'], ['600', 'Last 10 minutes'], ['3600', 'Last hour']]);
  const scope = select('Nodes', [['cluster', 'Whole cluster'], ['compare', 'Compare nodes']]);
  const singleNodes = scope.appendChild(h('optgroup', { label: 'One node' }));
  const history = historySource(() => Number(range.value));
  const [grid, absent] = [new ChartGrid(), h('span')];

  function draw() {
    const frames = history.value;
    if (!frames) return grid.show([], [], 0);
    const [nodes, chosen, latest] = [nodesOf(frames), scope.value, frames.at(-1)?.nodes];
    patch(singleNodes, ...nodes.map(({ id, name }) => h('option', { value: id }, name)));
    if (scope.value !== chosen) scope.value = nodes.some(({ id }) => id === chosen) ? chosen : 'cluster';
    const missing = nodes.filter(({ id }) => latest && !latest[id]).map(({ name }) => name);
    patch(absent, missing.length > 0 && h('b', 'toned warn', ` No current samples from ${missing.join(', ')}.`));

    const hasShards = Object.values(latest ?? {}).some((sample) => 'lock_holders' in sample);
    const hasTiers = Object.values(latest ?? {}).some((sample) => 'cold' in sample);
    const shown = [...Object.values(METRICS), ...(hasTiers ? TIERING_METRICS : []), ...(hasShards ? CROSS_SHARD_METRICS : [])];
    const node = nodes.find(({ id }) => id === scope.value);
    const plots = shown.flatMap((metric) => (chosen === 'compare' ? comparisons(frames, metric, nodes) : plot(frames, metric, node)));
    grid.show(plots, frames, Number(range.value));
  }
  scope.onchange = draw;
  range.onchange = () => history.expire();
  const note = h('p', 'muted grow', 'Commands count on the node that their client is connected to.', absent);
  return { element: h('div', 'stack', h('div', 'row controls', note, scope, range), grid.element), sources: [history], draw };
}
