// The table of nodes, with drain and undrain.

import { administer, nodeState } from '../cluster.js';
import { ask } from '../dialog.js';
import { badge, button, card, h, table } from '../dom.js';
import { bytes, integer, latency, plural } from '../format.js';

/** @import { Member, Status } from '../cluster.js' */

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

/** @param {Member} node */
function disk({ disk_free_bytes: free = 0, disk_total_bytes: total }) {
  if (!total) return bytes(null);
  const bar = h('progress', { max: total, value: total - free, class: free < total / 10 && 'bad', title: bytes(total) });
  return h('div', 'row', bar, `${bytes(free)} free`);
}

/** @param {Member} node */
function stateBadge(node) {
  const [label, tone] = nodeState(node);
  return badge(label, `dot ${tone}`);
}

/** @param {Status} status */
export function nodesCard({ nodes, node: own }) {
  return card('Nodes', plural(nodes.length, 'node'), table(nodes, 'No nodes.', [
    ['Name', (node) => h('div', 'row', h('b', { title: node.id }, node.name), node.id === own && badge('this node'))],
    ['Status', stateBadge],
    ['Zone', (node) => node.zone ?? h('span', 'muted', 'none')],
    ['Client address', (node) => node.redis, 'mono'],
    ['Leaders', (node) => integer(node.shards_led), 'right'],
    ['Replicas', (node) => integer(node.replicas), 'right'],
    ['Data', (node) => bytes(node.data_bytes), 'right'],
    ['Round trip', (node) => latency(node.round_trip_us && node.round_trip_us / 1e6), 'right'],
    ['Memory', (node) => bytes(node.memory_bytes), 'right'],
    ['Disk', disk],
    ['Version', (node) => node.version],
    ['', drainButton, 'right'],
  ]));
}
