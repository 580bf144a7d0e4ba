// The table of nodes, with drain and undrain, and that of their tiers.

import { administer, nodeState } from '../cluster.js';
import { ask } from '../dialog.js';
import { badge, button, card, h, wideTable } from '../dom.js';
import { bytes, dateTime, integer, latency, percent, plural } from '../format.js';

/** @import { Member, Status } from '../cluster.js' */
/** @import { Child } from '../dom.js' */

/** @param {Member} node */
function drainButton(node) {
  if (node.state !== 'member' && node.state !== 'draining') return null;
  const [verb, effect] = node.state === 'member'
    ? ['Drain', 'The node hands over the shards that it leads and gets no new replicas. It keeps serving its clients.']
    : ['Undrain', 'The node may lead shards and get replicas again.'];
  const question = { title: `${verb} ${node.name}?`, body: [h('p', '', effect)], verb };
  const open = () => ask(question, (closed, report) => administer(['NODE', verb, node.id], closed, report));
  return button(verb, open, 'small');
}

/** @type {(main: Child, detail: Child) => HTMLElement} */
const twoLines = (main, detail) => h('div', '', h('div', 'row', main), h('div', 'detail', detail));

/** @type {(text: string, used: number, limit: number, isBad?: boolean) => HTMLElement} */
function gauge(text, used, limit, isBad = used > 0.9 * limit) {
  return h('div', 'gauge', text, h('progress', { max: limit, value: used, class: isBad && 'bad', 'aria-hidden': 'true' }));
}

/** @param {Member} node */
function disk({ disk_free_bytes: free = 0, disk_total_bytes: total }) {
  return total ? gauge(`${bytes(free)} free`, total - free, total) : bytes(null);
}

/** @type {(node: Member, sample?: import('../history.js').Sample) => Child} */
function memory(node, { memory: used, memory_limit: limit } = {}) {
  // With tiering, the memory is meant to be full.
  if (node.alive && used != null && limit) return gauge(`${bytes(used)} of ${bytes(limit)}`, used, limit, node.tiering && false);
  return node.memory_bytes ? `${bytes(node.memory_bytes)} resident` : bytes(null);
}

/** @param {Member} node */
function state(node) {
  const [label, tone] = nodeState(node);
  return twoLines(badge(label, `dot ${tone}`), node.down_since_unix_ms ? `since ${dateTime(node.down_since_unix_ms)}` : null);
}

/** @type {(status: Status, samples: import('../history.js').Frame['nodes']) => HTMLElement} */
export function nodesCard({ nodes, node: own }, samples) {
  return card('Nodes', plural(nodes.length, 'node'), wideTable(nodes, 'No nodes.', [
    ['Node', (node) => twoLines(
      h('span', '', h('b', { title: node.id }, node.name), ' ', node.id === own && badge('this node')),
      [node.redis, node.zone].filter(Boolean).join(' · ')), 'wrap'],
    ['Status', state],
    ['Leads', (node) => `${integer(node.shards_led)} of ${integer(node.replicas)}`, 'right'],
    ['Data', (node) => bytes(node.data_bytes), 'right'],
    ['Round trip', (node) => latency(node.alive && node.round_trip_us ? node.round_trip_us / 1e6 : null), 'right'],
    ['Memory', (node) => memory(node, samples[node.id])],
    ['Disk', disk],
    ['Version', (node) => node.version],
    ['', drainButton, 'action'],
  ]));
}

/** @param {Status} status */
export function tieringCard({ nodes }) {
  const rows = nodes.flatMap(({ name, tiering }) => (tiering ? { name, ...tiering } : []));
  return rows.length > 0 && card('Tiering', 'reads since each node started', wideTable(rows, '', [
    ['Node', (it) => h('b', '', it.name), 'wrap'],
    ['Hot', (it) => twoLines(bytes(it.hot_bytes), `${bytes(it.pinned_bytes)} cannot spill`)],
    ['Cold', (it) => twoLines(bytes(it.cold_bytes), `files: ${bytes(it.disk_bytes)} of ${bytes(it.disk_limit_bytes)}`)],
    ['Capacity', (it) => gauge(`${percent(100 * it.used_ratio)} used`, it.used_ratio, 1)],
    ['Hit rate', (it) => percent(it.hit_rate && 100 * it.hit_rate), 'right'],
    ['Disk read', (it) => latency(it.read_mean_us && it.read_mean_us / 1e6), 'right'],
    ['Damaged reads', (it) => (it.damaged_reads ? badge(integer(it.damaged_reads), 'bad') : '0'), 'right'],
  ]));
}
