// Numbers for people. An unknown value is a dash.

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

export const duration = orDash((seconds) => {
  const parts = [seconds / 86400, (seconds / 3600) % 24, (seconds / 60) % 60, seconds % 60].map(Math.floor);
  const first = parts.findIndex((part, index) => part > 0 || index === 3);
  return parts.map((part, index) => `${part}${'dhms'[index]}`).slice(first, first + 2).join(' ');
});

/** @type {(count: number, noun: string) => string} */
export const plural = (count, noun) => `${integer(count)} ${noun}${count === 1 ? '' : 's'}`;
