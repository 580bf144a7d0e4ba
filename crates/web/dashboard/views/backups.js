// The continuous backup, exports, imports and snapshots.

import { call } from '../api.js';
import { hasLeader, shellCommand, status } from '../cluster.js';
import { ask } from '../dialog.js';
import { badge, button, card, h, patch } from '../dom.js';
import { dateTime, duration, integer, sentence, shellWords } from '../format.js';
import { historySource } from '../history.js';
import { infoSource } from '../source.js';
import { alertList, commandLine } from './alerts.js';
import { importAlerts } from './imports.js';

/** @import { Backup, Status } from '../cluster.js' */

/**
 * As in the warnings of the status.
 * @param {Backup} backup
 */
const isOverdue = (backup) => backup.age_seconds >= Math.max(30, 3 * (backup.interval_seconds ?? 0));

/** @param {Backup} backup */
export const isBehind = (backup) => Boolean(backup.error) || isOverdue(backup);

/** @type {(now: Status) => import('./alerts.js').Alert[]} */
export function backupAlerts({ backup, shards }) {
  if (!backup || !isBehind(backup)) return [];
  const cause = sentence(backup.error ?? 'the store is slow, or a snapshot is being uploaded');
  const overdue = isOverdue(backup) ? `: no restore point for ${duration(backup.age_seconds)}` : '';
  const title = `The backup is ${backup.error ? 'failing' : 'behind'}${overdue}`;
  if (!shards.length || !shards.every(hasLeader)) return [{ tone: 'warn', title, detail: cause }];
  return [{ tone: 'warn', title, detail: `${cause} Take an export meanwhile:`, command: shellCommand('export', 'backup.rdb') }];
}

/** @param {Record<string, import('../dom.js').Child>} rows */
function properties(rows) {
  return h('dl', 'properties', ...Object.entries(rows).map(([name, value]) => h('div', '', h('dt', '', name), h('dd', '', value))));
}

/** @param {Backup | null} backup */
function continuousCard(backup) {
  if (!backup) {
    return card('Continuous backup', badge('off', 'dot'), h('div', 'padded',
      h('p', '', 'Replication does not undo a mistaken FLUSHALL. To keep restore points, add this to the configuration of all nodes, '
        + 'and restart them one at a time:'),
      commandLine('[backup]\nurl = "s3://bucket/prefix"')));
  }
  const { url, newest_point_unix_ms: newest, age_seconds: age } = backup;
  return card('Continuous backup', isBehind(backup) ? badge('behind', 'dot warn') : badge('on', 'dot good'), properties({
    Archive: h('span', 'mono', url),
    'Newest restore point': newest ? `${dateTime(newest)} (${duration(age)} ago)` : 'unknown to this node',
    'List the points': commandLine(shellWords(['piccolo', 'backup', 'list', url])),
    'Verify the archive': commandLine(shellWords(['piccolo', 'backup', 'verify', url])),
    'Restore the matching keys deleted since a point': commandLine(shellCommand('restore', url, '--at', 'TIME', '--match', 'PATTERN', '--keep')),
  }));
}

/** @param {Record<string, string>} info */
function snapshotCard(info) {
  const effect = 'Every reachable node snapshots its replicas in the background. This shortens the next restart, but is not a backup.';
  const save = () => ask({ title: 'Save snapshots?', body: [h('p', '', effect)], verb: 'Save' }, () => call(['BGSAVE']));
  const result = info.rdb_last_bgsave_status === 'ok' ? badge('ok', 'dot good') : badge('failed: see the log', 'dot bad');
  return card('Snapshots on this node', button('Save now', save, 'small'), properties({
    Status: info.rdb_bgsave_in_progress === '1' ? badge('saving', 'dot accent') : result,
    'Last save or start': dateTime(1000 * Number(info.rdb_last_save_time)),
    'Unsaved log entries': integer(Number(info.rdb_changes_since_last_save)),
  }));
}

/** @returns {import('../dom.js').View} */
export function backups() {
  const [history, info] = [historySource(() => 2), infoSource('the snapshots', ['persistence'])];
  const [alerts, cards] = [h('div'), h('div', 'stack')];
  function draw() {
    const latest = history.value?.at(-1);
    const imports = importAlerts(status.value?.imports ?? [], Object.values(latest?.nodes ?? {}));
    patch(alerts, alertList([...(status.value ? backupAlerts(status.value) : []), ...imports]));
    patch(cards,
      status.value && continuousCard(status.value.backup),
      card('Export and import', status.value && latest && !imports.length && 'no import is running', properties({
        'Export an RDB file': commandLine(shellCommand('export', 'backup.rdb')),
        'Import an RDB file': commandLine(shellCommand('import', 'backup.rdb')),
        'Migrate from Redis': commandLine(shellCommand('import', '--follow', '--verify', 'redis://SOURCE:6379')),
      })),
      info.value && snapshotCard(info.value));
  }
  const note = h('p', 'muted', 'Run these commands in a shell, with the password in PICCOLO_PASSWORD. '
    + 'Add --tls, --endpoint, --region or --key-file if the nodes use those settings.');
  return { element: h('div', 'stack', alerts, cards, note), sources: [status, history, info], draw };
}
