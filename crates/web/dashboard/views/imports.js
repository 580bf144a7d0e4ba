// Alerts about running imports. The importer is a separate process, so they come from the load that it causes.

import { compact, duration, plural } from '../format.js';
import { highest, lowest, sum } from '../history.js';

/** @import { Alert } from './alerts.js' */

/** An importer sends a batch every two seconds, even if its source is idle. */
const STALLED_SECONDS = 15;
/** `HOLD_MILLIS` in the commands crate. */
const HOLD_SECONDS = 600;

/** @type {(idle: number) => Alert} */
function replay(idle) {
  if (idle < STALLED_SECONDS) {
    const detail = 'Expired keys are not removed, and resizes wait, until it ends. To cut over from import --follow: wait until it '
      + 'prints "caught up", stop the writers of the source, press Ctrl-C in the importer, and point the applications here once it has exited with 0.';
    return { tone: 'info', title: 'An import is running', detail };
  }
  const detail = 'Check the importer and its source. If it has exited, run the same command again. '
    + `In ${duration(Math.max(0, HOLD_SECONDS - idle))}, expiry and resizes resume, and it may have to start over.`;
  return { tone: 'warn', title: `An import has been silent for ${duration(idle)}`, detail };
}

/** @param {import('../history.js').Sample[]} samples The latest of each node. */
export function importAlerts(samples) {
  const [idle, refused, restores] = [lowest('import_idle'), highest('import_refused'), sum('restores')].map((of) => of(samples));
  const alerts = idle === null ? [] : [replay(idle)];
  if (refused) {
    const detail = 'The importer prints the reasons. Compare the data with piccolo import --verify before you cut over.';
    alerts.push({ tone: 'warn', title: `The import has left out at least ${plural(refused, 'write')}`, detail });
  }
  if (restores && idle === null) {
    const detail = `Clients send ${compact(restores)} RESTORE commands per second, as piccolo import and piccolo restore do. `
      + 'The data is incomplete until that command exits.';
    alerts.push({ tone: 'info', title: 'Keys are being imported', detail });
  }
  return alerts;
}
