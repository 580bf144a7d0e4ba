// Alerts about unfinished imports. A key-by-key copy is not in the status, so its alert comes from the load that it causes.

import { compact, duration, plural } from '../format.js';
import { sum } from '../history.js';

/** @import { Import } from '../cluster.js' */
/** @import { Alert } from './alerts.js' */

/** An importer sends a batch every two seconds, even if its source is idle. */
const SILENT_SECONDS = 15;
/** `HOLD_MILLIS` in the commands crate. */
const HOLD_SECONDS = 600;

/** @type {(it: Import) => Alert} */
function replay({ name, silence_seconds: silence, lag_seconds: lag }) {
  const last = `Its last batch was ${duration(silence)} ago${lag === null ? '' : `, and ${duration(lag)} behind the source`}. `;
  if (silence < SILENT_SECONDS) {
    const detail = `${last}Expired keys are not removed, and resizes wait, until it ends. To cut over from import --follow: wait until it `
      + 'prints "caught up", stop the writers of the source, press Ctrl-C in the importer, and point the applications here once it has exited with 0.';
    return { tone: 'info', title: `An import is running: ${name}`, detail };
  }
  const hold = silence < HOLD_SECONDS ? `In ${duration(HOLD_SECONDS - silence)}, expiry and resizes resume` : 'Expiry and resizes have resumed';
  const detail = `${last}Its keys are stale. If the importer has exited, run the same command again. ${hold}, and it may have to start over.`;
  return { tone: 'warn', title: `An import has been silent for ${duration(silence)}: ${name}`, detail };
}

/** @type {(imports: Import[], samples: import('../history.js').Sample[]) => Alert[]} The samples are the latest of each node. */
export function importAlerts(imports, samples) {
  const [alerts, restores] = [imports.map(replay), sum('restores')(samples)];
  for (const { name, not_imported: count } of imports.filter((it) => it.not_imported)) {
    const detail = 'The importer prints the reasons. Compare the data with piccolo import --verify before you cut over.';
    alerts.push({ tone: 'warn', title: `The import ${name} has left out at least ${plural(count, 'write')}`, detail });
  }
  if (restores && !imports.length) {
    const detail = `Clients send ${compact(restores)} RESTORE commands per second, as piccolo import and piccolo restore do. `
      + 'The data is incomplete until that command exits.';
    alerts.push({ tone: 'info', title: 'Keys are being imported', detail });
  }
  return alerts;
}
