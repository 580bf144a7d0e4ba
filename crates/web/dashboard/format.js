// Values as text for people. An unknown value is a dash.

/** @typedef {(value: number | null | undefined) => string} Format */

/** @type {(format: (value: number) => string) => Format} */
const orDash = (format) => (value) => (value == null ? '–' : format(value));

/** @type {(value: number, step: number, units: string[]) => string} */
function scaled(value, step, [unit, ...larger]) {
  if (value >= step && larger.length) return scaled(value / step, step, larger);
  return `${Number(value.toPrecision(3))}${unit}`;
}

export const integer = orDash((value) => Math.round(value).toLocaleString('en-US'));
export const compact = orDash((value) => scaled(value, 1000, ['', 'k', 'M', 'G']));
export const bytes = orDash((value) => scaled(value, 1024, [' B', ' KiB', ' MiB', ' GiB', ' TiB']));
export const latency = orDash((seconds) => scaled(seconds * 1e6, 1000, [' µs', ' ms', ' s']));
export const percent = orDash((value) => `${Number(value.toPrecision(3))} %`);
export const clock = orDash((millis) => new Date(millis).toLocaleTimeString('en-GB'));

/** The date is left out if it is today. */
export const dateTime = orDash((millis) => {
  const [day, today] = [new Date(millis), new Date()].map((date) => date.toLocaleDateString('en-GB', { dateStyle: 'medium' }));
  return day === today ? clock(millis) : `${day}, ${clock(millis)}`;
});

export const duration = orDash((seconds) => {
  const parts = [seconds / 86400, (seconds / 3600) % 24, (seconds / 60) % 60, seconds % 60].map(Math.floor);
  const first = parts.findIndex((part, index) => part > 0 || index === 3);
  return parts.map((part, index) => `${part}${'dhms'[index]}`).slice(first, first + 2).join(' ');
});

/** @type {(count: number, noun: string) => string} */
export const plural = (count, noun) => `${integer(count)} ${noun}${count === 1 ? '' : 's'}`;

/** @param {string} text A message of the server. */
export const sentence = (text) => `${text.charAt(0).toUpperCase()}${text.slice(1).replace(/\.$/, '')}.`;

/** @param {{ shard: number }[]} shards In ascending order. The result is like "shards 0–3, 7". */
export function shardList(shards) {
  /** @type {number[][]} */
  const runs = [];
  for (const { shard } of shards) {
    if (runs.at(-1)?.at(-1) === shard - 1) runs[runs.length - 1].push(shard);
    else runs.push([shard]);
  }
  const ranges = runs.map((run) => (run.length > 2 ? `${run[0]}–${run.at(-1)}` : run.join(', ')));
  return `shard${shards.length === 1 ? '' : 's'} ${ranges.join(', ')}`;
}

/** @param {string[]} words Quoted for a POSIX shell. */
export const shellWords = (words) => words.map((word) => (/^[\w:/.-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)).join(' ');
