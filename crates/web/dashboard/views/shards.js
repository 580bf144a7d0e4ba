// The table of shards, with leader transfer, and the map of replicas.

import { administer, byName, hasLeader, replicasOf, status } from '../cluster.js';
import { ask } from '../dialog.js';
import { badge, button, card, h, patch, select, wideTable } from '../dom.js';
import { bytes, duration, integer, plural } from '../format.js';
import { resizeCard, slotRanges } from './resize.js';

/** @import { Replica, Shard } from '../cluster.js' */

/** @type {(shard: Shard, replica: Replica) => [detail: string, kind: string]} */
function replicaState(shard, replica) {
  if (!replica.alive) return ['down', 'bad'];
  if (replica.quarantined) return ['quarantined', 'bad'];
  if (replica.forked) return ['forked', 'bad'];
  if (replica.stuck) return ['stuck', 'warn'];
  if (hasLeader(shard) && replica.node === shard.leader) return shard.busy ? ['busy', 'warn'] : ['leader', 'accent'];
  const lag = `lag ${integer(replica.lag)}`;
  return shard.learners.includes(replica) ? [`learner, ${lag}`, 'warn'] : [lag, ''];
}

/** @param {import('../cluster.js').Status} now */
export function placementCard(now) {
  const rows = now.nodes.map((node) => h('li', '', h('b', '', node.name), h('div', 'replicas', ...now.shards.flatMap((shard) =>
    replicasOf(shard).filter((replica) => replica.node === node.id).map((replica) => {
      const [detail, kind] = replicaState(shard, replica);
      return h('span', { class: `badge ${kind}`, title: `Shard ${shard.shard}: ${detail}` }, String(shard.shard));
    })))));
  const legend = h('li', 'replicas', badge('leader', 'accent'), badge('follower'), badge('behind or busy', 'warn'), badge('failed', 'bad'));
  const link = h('a', { href: '#shards' }, `View ${plural(now.shards.length, 'shard')}`);
  return card('Shards by node', link, h('ul', 'lines placement', ...rows, legend));
}

/** @param {Shard} shard */
function replicaBadges(shard) {
  return h('div', 'replicas', ...replicasOf(shard).sort(byName).map((replica) => {
    const [detail, kind] = replicaState(shard, replica);
    return h('span', `badge ${kind}`, h('b', '', replica.name ?? replica.node), detail);
  }), !hasLeader(shard) && badge('no leader', 'dot bad'), shard.critical_zone && badge(`depends on zone ${shard.critical_zone}`, 'warn'));
}

/** @param {Shard} shard */
function transferButton(shard) {
  const candidates = shard.voters.filter((voter) => voter.alive && voter.node !== shard.leader).sort(byName);
  function open() {
    const target = select('New leader', candidates.map((voter) => [voter.node, voter.name ?? voter.node]));
    const body = [h('p', '', 'Requests wait briefly during the transfer.'), h('label', '', 'New leader', target)];
    ask({ title: `Transfer leadership of shard ${shard.shard}?`, body, verb: 'Transfer' },
      (closed, report) => administer(['SHARD', 'LEAD', shard.shard, target.value], closed, report));
  }
  return hasLeader(shard) && candidates.length > 0 && button('Transfer leader', open, 'small');
}

/** @param {Shard} shard */
function lastCheck({ last_check: check }) {
  if (!check) return h('span', 'muted', 'not yet run');
  const tone = { consistent: 'good', incomplete: 'warn' }[check.result] ?? 'bad';
  return h('div', '', badge(check.result.replace('_', ' '), tone), h('div', 'detail', `${duration(check.age_seconds)} ago`));
}

/** @returns {import('../dom.js').View} */
export function shards() {
  const element = h('div', 'stack');
  function draw() {
    if (!status.value) return patch(element);
    const all = status.value.shards;
    patch(element, resizeCard(status.value), card(plural(all.length, 'shard'), 'lag counts log entries', wideTable(all, 'No cluster has formed.', [
      ['Shard and slots', (shard) => h('div', '', h('b', '', `Shard ${shard.shard}`), h('div', 'detail', slotRanges(shard))), 'wrap'],
      ['Replicas', replicaBadges, 'full'],
      ['Data', (shard) => bytes(shard.data_bytes), 'right'],
      ['Term', (shard) => integer(shard.term), 'right'],
      ['Commit', (shard) => integer(shard.commit), 'right'],
      ['Last check', lastCheck],
      ['', transferButton, 'action'],
    ])));
  }
  return { element, sources: [status], draw };
}
