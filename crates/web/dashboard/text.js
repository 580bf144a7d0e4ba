// Keys and values are bytes. Those that are not plain text are shown and edited with redis-cli's escapes.

const strict = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });
const lenient = new TextDecoder();
const encoder = new TextEncoder();
/** @type {Record<string, string>} */
const ESCAPES = { n: '\n', r: '\r', t: '\t', b: '\b', a: '\x07' };

/** @param {Uint8Array} bytes */
export const decode = (bytes) => lenient.decode(bytes);
/** @param {string} text */
export const encode = (text) => encoder.encode(text);
/** @param {Uint8Array} bytes */
export const base64 = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''));

/**
 * The text, if a textarea would return exactly these bytes.
 * @param {Uint8Array} bytes
 */
export function plain(bytes) {
  try {
    const text = strict.decode(bytes);
    return /[^\P{Cc}\n\t]/u.test(text) ? null : text;
  } catch {
    return null;
  }
}

/** @param {Uint8Array} bytes */
export function escapeBytes(bytes) {
  return Array.from(bytes, (byte) => {
    if (byte < 0x20 || byte > 0x7e) return `\\x${byte.toString(16).padStart(2, '0')}`;
    return String.fromCharCode(byte).replace(/["\\]/, '\\$&');
  }).join('');
}

/** @param {string} text */
export function unescapeBytes(text) {
  const parts = [...text.matchAll(/\\x([0-9a-fA-F]{2})|\\(.)|[^\\]+|\\/gsu)].flatMap(([whole, hex, letter]) =>
    hex ? [parseInt(hex, 16)] : [...encode(ESCAPES[letter] ?? letter ?? whole)]);
  return Uint8Array.from(parts);
}

/** @type {(bytes: Uint8Array, most?: number) => string} */
export function show(bytes, most = 300) {
  const text = plain(bytes) ?? escapeBytes(bytes.subarray(0, most + 1));
  return text.length > most ? `${text.slice(0, most)}…` : text;
}

/**
 * Splits a command line. Double quotes take escapes; single quotes do not.
 * @param {string} line
 */
export function splitWords(line) {
  const words = [...line.matchAll(/\s*(?:"((?:\\.|[^"\\])*)"|'((?:\\'|[^'])*)'|([^\s"']\S*))(?:\s+|$)/gy)];
  if (words.map(([whole]) => whole).join('') !== line) throw new Error('unbalanced quotes');
  return words.map(([, double, single, bare]) =>
    double === undefined ? encode(bare ?? single.replaceAll("\\'", "'")) : unescapeBytes(double));
}
