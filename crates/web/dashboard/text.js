// Keys and values are bytes. Those that are not plain text are shown and edited with redis-cli's escapes.

const strict = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });
const lenient = new TextDecoder();
const encoder = new TextEncoder();
/** Well within what browsers accept in one call. */
const ARGUMENTS_MAX = 8192;
/** @type {Record<string, string>} */
const ESCAPES = { n: '\n', r: '\r', t: '\t', b: '\b', a: '\x07' };

/** @param {Uint8Array} bytes */
export const decode = (bytes) => lenient.decode(bytes);
/** @param {string} text */
export const encode = (text) => encoder.encode(text);

/** @param {Uint8Array} bytes Each becomes one character, so the result can be compared and be the key of a Map. */
export function toByteString(bytes) {
  let text = '';
  for (let at = 0; at < bytes.length; at += ARGUMENTS_MAX) {
    text += Reflect.apply(String.fromCharCode, null, bytes.subarray(at, at + ARGUMENTS_MAX));
  }
  return text;
}

/** @param {string} text */
export const fromByteString = (text) => new Uint8Array(text.length).map((_, index) => text.charCodeAt(index));
/** @param {Uint8Array} bytes */
export const base64 = (bytes) => btoa(toByteString(bytes));

/**
 * Truncates without splitting a UTF-8 character, which would make text look binary.
 * @type {(bytes: Uint8Array, most: number) => Uint8Array}
 */
export function truncate(bytes, most) {
  let end = most;
  while (end > most - 3 && bytes[end] >> 6 === 0b10) end--;
  return bytes.subarray(0, end);
}

/**
 * The text, if the bytes are valid UTF-8.
 * @param {Uint8Array} bytes
 */
export function utf8(bytes) {
  try {
    return strict.decode(bytes);
  } catch {
    return null;
  }
}

/**
 * The text, if a textarea would return exactly these bytes.
 * @param {Uint8Array} bytes
 */
export function plain(bytes) {
  const text = utf8(bytes);
  return text === null || /[^\P{Cc}\n\t]/u.test(text) ? null : text;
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
 * Shows a name that is empty, binary or has invisible characters in double quotes, as the console accepts it.
 * @type {(bytes: Uint8Array, most?: number) => string}
 */
export function showName(bytes, most = 300) {
  if (!/^$|^[" ]| $|[^\S ]|\p{Cf}/u.test(plain(bytes) ?? '')) return show(bytes, most);
  return `"${escapeBytes(bytes.subarray(0, most))}${bytes.length > most ? '…' : ''}"`;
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
