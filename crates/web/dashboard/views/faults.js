// Alerts about nodes and shards.

import { hasLeader, hasQuorum, replicasOf, shellCommand } from '../cluster.js';
import { bytes, dateTime, duration, percent, sentence, shardList } from '../format.js';
import { percentOf } from '../history.js';
import { isBehind } from './backups.js';

/** @import { Member, Shard, Status } from '../cluster.js' */
/** @import { Alert } from './alerts.js' */

const MEMORY_ALERT_PERCENT = 90;
const KEYS_SHOWN = 5;

/** @type {(shards: Shard[], describe: (list: string) => Alert) => Alert[]} One alert for all of them, if there are any. */
export const aboutShards = (shards, describe) => (shards.length ? [describe(shardList(shards))] : []);

/** @type {(node: Member, status: Status) => Alert} */
function outage({ id, name, down_since_unix_ms: since }, { shards, time_unix_ms: now }) {
  const title = since ? `${name} has been down since ${dateTime(since)} (${duration(Math.max(0, now - since) / 1000)} ago)` : `${name} is down`;
  const affected = shards.filter((shard) => replicasOf(shard).some((replica) => replica.node === id));
  if (affected.length) return { tone: 'bad', title, detail: `Affects ${shardList(affected)}.` };
  return { tone: 'warn', title, detail: 'It holds no replicas. If it is gone for good, remove it:', command: shellCommand('node', 'remove', id) };
}

/** @type {(status: Status) => Alert[]} */
function availability({ cluster, nodes, shards: all }) {
  if (cluster.state === 'no_quorum' && !all.length) {
    return [{ tone: 'bad', title: 'This node has no cluster map', detail: 'Start the other nodes, or repair the network.' }];
  }
  // No request needs a shard that a resize has yet to fill, or has emptied.
  const shards = all.filter((shard) => cluster.state === 'no_quorum' || shard.slots?.length || (hasLeader(shard) && hasQuorum(shard)));
  // As `wanted_voters` in the meta crate.
  const most = Math.min(cluster.replicas ?? 0, nodes.filter((node) => node.state !== 'leaving').length);
  const wanted = most % 2 ? most : most - 1;
  const quorate = shards.filter(hasQuorum);
  // Empty nodes cannot replace a lost majority.
  const restart = quorate.length < shards.length ? '' : 'Restart each node that is down, with an empty data directory if its disk is lost. ';
  return [
    ...aboutShards(shards.filter((shard) => !hasQuorum(shard)), (list) => ({
      tone: 'bad',
      title: `No quorum for ${list}`,
      detail: 'Requests for these keys fail. Start the nodes that are down, or repair the network. '
        + 'Only if their disks are lost, and never during a partition, plan a recovery:',
      command: shellCommand('recover', '--dry-run'),
    })),
    ...aboutShards(quorate.filter((shard) => !hasLeader(shard)), (list) => ({
      tone: 'warn',
      title: `No leader for ${list}`,
      detail: 'A majority is reachable, so an election should follow. If it does not, start the other voters.',
    })),
    ...aboutShards(quorate.filter((shard) => shard.voters.some((voter) => !voter.alive)), (list) => ({
      tone: 'warn',
      title: `Reduced redundancy in ${list}`,
      detail: `A quorum remains. ${restart}Stop no other node.`,
    })),
    ...aboutShards(quorate.filter((shard) => cluster.state !== 'ok' && shard.voters.length < wanted), (list) => ({
      tone: 'warn',
      title: `Fewer than ${wanted} voters in ${list}`,
      detail: 'New replicas vote once they have caught up. They need live nodes that are not drained and have room.',
    })),
  ];
}

/** @type {(node: Member, status: Status) => Alert} */
function slowness({ name, slow, sick }, { warnings }) {
  const start = `${name} is slow`;
  const effect = sick ? 'It hands over leadership and fails its readiness probes' : 'It hands over leadership';
  return {
    tone: sick ? 'bad' : 'warn',
    title: warnings.find((text) => text.startsWith(start)) ?? `${start}: its ${slow}`,
    detail: `${effect}, and returns by itself when it is well.`,
  };
}

/** @type {(node: Member, status: Status) => Alert[]} */
function nodeFaults(node, status) {
  if (!node.alive) return [outage(node, status)];
  /** @param {'stuck' | 'quarantined' | 'forked'} flag */
  const flagged = (flag) => status.shards.filter((shard) => replicasOf(shard).some((replica) => replica.node === node.id && replica[flag]));
  /** @type {Alert} */
  const fullDisk = { tone: 'bad', title: `The disk of ${node.name} is full`, detail: 'Enlarge the volume, or free space outside the data directory.' };
  return [
    ...(node.refuses_writes ? [fullDisk] : []),
    ...(node.slow ? [slowness(node, status)] : []),
    ...aboutShards(flagged('stuck'), (list) =>
      ({ tone: 'warn', title: `${node.name} is not catching up on ${list}`, detail: 'Check its disk, CPU and network.' })),
    ...aboutShards(flagged('quarantined'), (list) =>
      ({ tone: 'bad', title: `${node.name} is quarantined in ${list}`, detail: 'Its data differs from the majority, and is rebuilt automatically.' })),
    ...aboutShards(flagged('forked').filter((shard) => !flagged('quarantined').includes(shard)), (list) => ({
      tone: 'bad',
      title: `${node.name} has stopped following ${list}`,
      detail: 'It has writes that the leader has lost. Stop the leader if it still runs, move its data directory aside, '
        + 'and run piccolo recover.',
    })),
  ];
}

/** @type {(status: Status) => Alert[]} */
function consistency({ shards }) {
  const locked = shards.flatMap((shard) => shard.keys_in_doubt ?? []);
  const examples = `${locked.slice(0, KEYS_SHOWN).join(', ')}${locked.length > KEYS_SHOWN ? ' and more' : ''}`;
  // The same two hours as in the Prometheus rule.
  const differed = shards.filter((shard) => shard.last_mismatch && shard.last_mismatch.age_seconds < 7200);
  const undecided = shards.filter((shard) => shard.last_check?.result === 'no_majority');
  return [
    ...aboutShards(undecided, (list) => ({
      tone: 'bad',
      title: `The replicas of ${list} differ, and no majority agrees`,
      detail: 'Do not add or replace nodes until you have chosen the right copy. Start any replica that is down, and compare again:',
      command: shellCommand('verify'),
    })),
    ...aboutShards(differed.filter((shard) => !undecided.includes(shard)), (list) => ({
      tone: 'warn',
      title: `The replicas of ${list} differed in the last two hours`,
      detail: 'The cause is faulty memory or a bug. Keep the logs, and confirm the repair:',
      command: shellCommand('verify'),
    })),
    ...aboutShards(shards.filter((shard) => shard.keys_in_doubt?.length), (list) => ({
      tone: 'warn',
      title: `Keys are locked in ${list}`,
      detail: `Their transaction is in doubt until an unavailable shard returns: ${locked.includes('*') ? 'all keys' : examples}`,
    })),
  ];
}

/** @type {(status: Status) => Alert[]} */
export function faultAlerts(status) {
  const { cluster, conflicts, nodes, shards, warnings } = status;
  // Busy scripts, slow nodes and the backup have their own alerts. If the server's wording changes, both are shown.
  const replaced = shards.filter((shard) => shard.busy).map(({ shard }) => `shard ${shard} is busy`);
  replaced.push(...nodes.filter((node) => node.slow).map(({ name }) => `${name} is slow`));
  if (status.backup && isBehind(status.backup)) replaced.push('the backup has');
  const texts = warnings.filter((text) => !replaced.some((start) => text.startsWith(start)));
  if (cluster.state === 'forming' && cluster.forming) texts.unshift(cluster.forming);
  return [
    ...nodes.flatMap((node) => nodeFaults(node, status)),
    ...availability(status),
    ...consistency(status),
    ...conflicts.map(/** @returns {Alert} */ ({ message, advice }) => ({ tone: 'bad', title: sentence(message), detail: sentence(advice) })),
    ...texts.map(/** @returns {Alert} */ (title) => ({ tone: 'warn', title })),
  ];
}

/** @type {(nodes: Member[], samples: import('../history.js').Frame['nodes'], info?: Record<string, string>) => Alert[]} */
export function memoryAlerts(nodes, samples, info) {
  /** @param {Member} node */
  const used = ({ id, tiering }) => (tiering ? 100 * tiering.used_ratio : percentOf('memory', 'memory_limit')(samples[id] ?? {}) ?? 0);
  /** @param {Member} node */
  const limit = ({ id, tiering }) => (tiering ? 'what its memory limit and tiering.disk_limit allow' : bytes(samples[id].memory_limit));
  const full = nodes.filter((node) => used(node) >= MEMORY_ALERT_PERCENT);
  if (!info || !full.length) return [];
  const usage = full.map((node) => `${node.name} uses ${percent(used(node))} of ${limit(node)}`).join(', ');
  // The memory guard never evicts.
  const policy = info.maxmemory === '0' ? 'noeviction' : info.maxmemory_policy;
  const hasTtls = Object.values(info).some((value) => /,expires=[1-9]/.test(value));
  if (policy.startsWith('allkeys') || (policy.startsWith('volatile') && hasTtls)) {
    return [{ tone: 'info', title: 'Keys are evicted at the memory limit', detail: `${usage}. The policy is ${policy}.` }];
  }
  const detail = `${usage}. At the limit, writes that add data fail with OOM. Delete keys, raise the limit, or set maxmemory with an allkeys policy.`;
  if (full.some((node) => used(node) >= 100)) return [{ tone: 'bad', title: 'Memory is full: writes are refused', detail }];
  return [{ tone: 'warn', title: 'Memory is running out', detail }];
}
