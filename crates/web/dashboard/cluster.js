// The cluster as this node reports it, the changes seen since login, and admin requests.

import { POLL_TIMEOUT_MS, call } from './api.js';
import { decode } from './text.js';

/** @import { Tone } from './dom.js' */
/**
 * The fields of PICCOLO STATUS that are shown.
 * @typedef {{ id: string, name: string, address: string, redis?: string, version?: string, state: string | null,
 *   alive: boolean, round_trip_us?: number, replicas?: number, shards_led?: number, memory_bytes?: number,
 *   disk_free_bytes?: number, disk_total_bytes?: number, refuses_writes?: boolean, zone?: string | null,
 *   data_bytes?: number }} Member
 * @typedef {{ node: string, name: string | null, alive: boolean, lag: number | null, quarantined: boolean | null,
 *   forked: boolean | null }} Replica
 * @typedef {{ shard: number, leader: string | null, leader_name: string | null, term: number | null,
 *   commit: number | null, members_from: string, voters: Replica[], learners: Replica[],
 *   data_bytes?: number, critical_zone?: string | null,
 *   slots?: [number, number][], last_check: { result: string, age_seconds: number } | null }} Shard
 * @typedef {{ shards: number, slots: number, slots_moved: number, bytes: number, bytes_moved: number, step: string,
 *   waiting: string | null }} Resize
 * @typedef {{ resize?: Resize | null, suggested_shards?: number | null,
 *   backup?: { newest_point_unix_ms: number | null, age_seconds: number, error: string | null } | null,
 *   cluster: { id: string | null, state: keyof typeof STATES, forming: string | null }, node: string,
 *   nodes: Member[], shards: Shard[], conflicts: { message: string, advice: string }[], warnings?: string[] }} Status
 */

/** @type {Record<'ok' | 'degraded' | 'no_quorum' | 'forming', [label: string, tone: Tone, meaning: string]>} */
export const STATES = {
  ok: ['Healthy', 'good', 'Every shard has all its voters'],
  degraded: ['Degraded', 'warn', 'Serving, but a node needs attention'],
  no_quorum: ['No quorum', 'bad', 'Some shards cannot be reached from this node'],
  forming: ['Forming', 'warn', 'This node has not joined a cluster'],
};

const EVENTS_MAX = 50;
const RETRY_MS = 300;

/** @type {Status | Error} */
let latest = new Error('Loading…');
/** @type {Map<string, string>} The last description of each node and shard. */
const described = new Map();
/** @type {{ time: number, tone: Tone, text: string }[]} Newest first. */
export const events = [];

/** Throws the error of the last poll if that failed, so that nothing outdated passes for current. */
export function status() {
  if (latest instanceof Error) throw latest;
  return latest;
}

export async function pollStatus() {
  const reply = call(['PICCOLO', 'STATUS'], 0, POLL_TIMEOUT_MS);
  latest = await reply.then((json) => JSON.parse(decode(json)), (error) => error);
  if (latest instanceof Error) return latest;
  latest.nodes.sort(byName);
  noteChanges(latest);
  return latest;
}

/** @type {(a: { name: string | null }, b: { name: string | null }) => number} */
export const byName = (a, b) => (a.name ?? '').localeCompare(b.name ?? '', 'en', { numeric: true });

/** @param {Shard} shard Followers may still name a leader that is down. */
export const hasLeader = (shard) => shard.members_from === 'leader';

/** @type {(node: Member) => [label: string, tone: Tone]} */
export function nodeState(node) {
  if (!node.alive) return ['down', 'bad'];
  if (node.refuses_writes) return ['out of disk space', 'bad'];
  return node.state === 'member' ? ['live', 'good'] : [node.state ?? 'joining', 'warn'];
}

/** @param {Status} now */
function noteChanges(now) {
  const isFirst = described.size === 0;
  /** @type {(subject: string, text: string, tone: Tone) => void} */
  const note = (subject, text, tone) => {
    if (!isFirst && described.get(subject) !== text) events.unshift({ time: Date.now(), tone, text });
    described.set(subject, text);
  };
  for (const node of now.nodes) {
    const [label, tone] = nodeState(node);
    note(node.id, `Node ${node.name} is ${label}`, tone);
  }
  for (const shard of now.shards) {
    const subject = `Shard ${shard.shard}`;
    if (hasLeader(shard)) note(subject, `${subject} is led by ${shard.leader_name} in term ${shard.term}`, 'good');
    else note(subject, `${subject} has no leader`, 'warn');
  }
  events.splice(EVENTS_MAX);
}

/**
 * Repeats an admin request until it is done, as the command line does.
 * @type {(words: (string | number)[], closed: AbortSignal, report: (progress: string) => void) => Promise<void>}
 */
export async function administer(words, closed, report) {
  while (!closed.aborted) {
    try {
      const answer = JSON.parse(decode(await call(['PICCOLO', ...words])));
      if (answer.done) return;
      const stuck = answer.stuck?.length ? ` No other node can lead shard ${answer.stuck.join(', ')} now.` : '';
      report(`In progress; closing this dialog does not undo it.${stuck}`);
    } catch (error) {
      if (!(error instanceof Error && /^(TRYAGAIN|CLUSTERDOWN) /.test(error.message))) throw error;
      report(`Retrying: ${error.message}`);
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}
