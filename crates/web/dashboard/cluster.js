// The cluster as this node reports it, and admin requests.

import { call } from './api.js';
import { shellWords } from './format.js';
import { Source, pollText } from './source.js';
import { decode } from './text.js';

/** @import { Tone } from './dom.js' */
/**
 * The fields of PICCOLO STATUS that are shown.
 * @typedef {{ id: string, name: string, address: string, redis?: string, version?: string, state: string | null,
 *   alive: boolean, round_trip_us?: number, replicas?: number, shards_led?: number, memory_bytes?: number,
 *   disk_free_bytes?: number, disk_total_bytes?: number, refuses_writes?: boolean, zone?: string | null,
 *   data_bytes?: number, down_since_unix_ms?: number | null, slow?: string | null, sick?: boolean | null, tiering?: Tiering }} Member
 * @typedef {{ hot_bytes: number, pinned_bytes: number, cold_bytes: number, disk_bytes: number, disk_limit_bytes: number,
 *   used_ratio: number, hit_rate: number | null, read_mean_us: number | null, damaged_reads: number }} Tiering
 * @typedef {{ node: string, name: string | null, alive: boolean, lag: number | null, quarantined: boolean | null,
 *   forked: boolean | null, stuck: boolean }} Replica
 * @typedef {{ result: string, age_seconds: number }} Check
 * @typedef {{ shard: number, leader: string | null, term: number | null,
 *   commit: number | null, members_from: string, voters: Replica[], learners: Replica[],
 *   data_bytes?: number, critical_zone?: string | null, busy: boolean | null, keys_in_doubt: string[] | null,
 *   slots?: [number, number][], last_check: Check | null, last_mismatch: Check | null }} Shard
 * @typedef {{ shards: number, slots: number, slots_moved: number, bytes: number, bytes_moved: number, step: string,
 *   family_moves_left: number, waiting: string | null }} Resize
 * @typedef {{ url: string, newest_point_unix_ms: number | null, age_seconds: number, interval_seconds?: number, error: string | null }} Backup
 * @typedef {{ name: string, lag_seconds: number | null, silence_seconds: number, not_imported: number }} Import
 * @typedef {{ resize?: Resize | null, suggested_shards?: number | null,
 *   backup: Backup | null, imports: Import[], spanning: { prefixes: string[] }[], time_unix_ms: number,
 *   cluster: { id: string | null, state: keyof typeof STATES, forming: string | null, epoch: number, replicas: number | null }, node: string,
 *   nodes: Member[], shards: Shard[], conflicts: { message: string, advice: string }[], warnings: string[] }} Status
 */

/** @type {Record<'ok' | 'degraded' | 'no_quorum' | 'forming', [label: string, tone: Tone, meaning: string]>} */
export const STATES = {
  ok: ['Healthy', 'good', 'Every shard has all its voters'],
  degraded: ['Degraded', 'warn', 'Serving, but needs attention'],
  no_quorum: ['No quorum', 'bad', 'Some shards are unavailable'],
  forming: ['Forming', 'warn', 'This node has not joined a cluster'],
};

const RETRY_MS = 300;

export const status = new Source('the cluster status', async () => {
  /** @type {Status} */
  const now = JSON.parse(await pollText(['PICCOLO', 'STATUS']));
  now.nodes.sort(byName);
  return now;
});

/** The node that serves the page. */
export const ownNode = () => status.value?.nodes.find((node) => node.id === status.value?.node);

/** @param {string[]} words The arguments of `piccolo`, which is to connect to this node. */
export const shellCommand = (...words) => shellWords(['piccolo', ...words, '--address', ownNode()?.redis ?? 'HOST:PORT']);

/** @type {(a: { name: string | null }, b: { name: string | null }) => number} */
export const byName = (a, b) => (a.name ?? '').localeCompare(b.name ?? '', 'en', { numeric: true });

/** @param {Shard} shard Followers may still name a leader that is down. */
export const hasLeader = (shard) => shard.members_from === 'leader';

/** @param {Shard} shard */
export const hasQuorum = ({ voters }) => 2 * voters.filter((voter) => voter.alive).length > voters.length;

/** @param {Shard} shard */
export const replicasOf = (shard) => [...shard.voters, ...shard.learners];

/** @type {(node: Member) => [label: string, tone: Tone]} */
export function nodeState(node) {
  if (!node.alive) return ['down', 'bad'];
  if (node.refuses_writes) return ['out of disk space', 'bad'];
  if (node.slow) return [`slow ${node.slow}`, node.sick ? 'bad' : 'warn'];
  return node.state === 'member' ? ['live', 'good'] : [node.state ?? 'joining', 'warn'];
}

/** @param {(string | number)[]} words */
export const piccolo = async (words) => JSON.parse(decode(await call(['PICCOLO', ...words])));

/**
 * Repeats an admin request until it is done, or accepted as a resize, as the command line does.
 * @type {(words: (string | number)[], closed: AbortSignal, report: (progress: string) => void) => Promise<void>}
 */
export async function administer(words, closed, report) {
  while (!closed.aborted) {
    try {
      const answer = await piccolo(words);
      if (answer.done || answer.accepted) return;
      const stuck = answer.stuck?.length ? ` No other node can lead shard ${answer.stuck.join(', ')} now.` : '';
      report(`In progress; closing this dialog does not undo it.${stuck}`);
    } catch (error) {
      if (!(error instanceof Error && /^(TRYAGAIN|CLUSTERDOWN) /.test(error.message))) throw error;
      report(`Retrying: ${error.message}`);
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}
