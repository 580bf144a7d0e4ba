// Calls the node's data API as the user who logged in. Replies come as RESP2, which keeps bytes and 64-bit integers.

import { base64, decode, encode } from './text.js';

/** @typedef {(string | number | Uint8Array)[]} Command */
/** @typedef {any} Reply By command: Uint8Array, status string, bigint, null, Error, or an array of replies. */

/** Longer than the server's own limit. */
const COMMAND_TIMEOUT_MS = 60_000;
export const POLL_TIMEOUT_MS = 5000;

/** Emits `change` at login and logout. */
export const session = new EventTarget();
export const currentUser = () => sessionStorage.getItem('user');

/** @type {(user: string, password: string) => Promise<void>} */
export async function logIn(user, password) {
  const authorization = `Basic ${base64(encode(`${user}:${password}`))}`;
  // In RESP2 a denied command is no HTTP error, so this needs no permission.
  await request('ping', { headers: { authorization, 'upstash-response-format': 'resp2' } }, POLL_TIMEOUT_MS);
  sessionStorage.setItem('authorization', authorization);
  sessionStorage.setItem('user', user);
  session.dispatchEvent(new Event('change'));
}

/** Logs in as the default user if that needs no password, unless the user has logged out to choose another. */
export async function logInIfOpen() {
  if (sessionStorage.getItem('loggedOut')) return false;
  const need = await request('dashboard/login', {}, POLL_TIMEOUT_MS);
  if ((await need.text()) !== 'none') return false;
  await logIn('default', '');
  return true;
}

export function logOut() {
  sessionStorage.clear();
  sessionStorage.setItem('loggedOut', 'yes');
  session.dispatchEvent(new Event('change'));
}

/** @type {(path: string, options: RequestInit, timeout: number) => Promise<Response>} */
export async function request(path, options, timeout) {
  const headers = { authorization: sessionStorage.getItem('authorization') ?? '', ...options.headers };
  const deadline = AbortSignal.timeout(timeout);
  const signal = options.signal ? AbortSignal.any([options.signal, deadline]) : deadline;
  const response = await fetch(path, { ...options, headers, signal }).catch((cause) => {
    throw new Error(`No response from ${location.host}.`, { cause });
  });
  if (response.ok) return response;
  if (response.status === 401 && currentUser()) logOut();
  const body = await response.json().catch(() => ({}));
  throw new Error(body.error ?? `HTTP status ${response.status}`);
}

/**
 * Posts commands, and returns the replies. Unless `touches` is set, their reads do not count as uses of the keys.
 * @typedef {{ db?: number, timeout?: number, signal?: AbortSignal, touches?: boolean }} Options
 * @type {(path: string, commands: unknown[], options: Options) => Promise<Reply[]>}
 */
export async function send(path, commands, { db, timeout = COMMAND_TIMEOUT_MS, signal, touches }) {
  const body = JSON.stringify(commands, (_, value) => (value instanceof Uint8Array ? { base64: base64(value) } : value));
  const headers = {
    'upstash-response-format': 'resp2',
    ...(db ? { 'piccolo-database': String(db) } : {}),
    ...(touches ? {} : { 'piccolo-no-touch': 'on' }),
  };
  const response = await request(path, { method: 'POST', headers, body, signal }, timeout);
  return parseReplies(new Uint8Array(await response.arrayBuffer()));
}

/**
 * Runs commands in order, and returns errors among the replies.
 * @type {(commands: Command[], db?: number, timeout?: number) => Promise<Reply[]>}
 */
export const attempt = async (commands, db, timeout) => (commands.length ? send('pipeline', commands, { db, timeout }) : []);

/**
 * Like `attempt`, but throws the first error among the replies.
 * @type {typeof attempt}
 */
export async function pipeline(commands, db, timeout) {
  const replies = await attempt(commands, db, timeout);
  const error = replies.find((reply) => reply instanceof Error);
  if (error) throw error;
  return replies;
}

/** @type {(command: Command, db?: number, timeout?: number) => Promise<Reply>} */
export const call = async (command, db, timeout) => (await pipeline([command], db, timeout))[0];

/** @param {unknown} reply */
export const isDenied = (reply) => reply instanceof Error && reply.message.startsWith('NOPERM');

/** @type {(items: Reply[]) => Reply[][]} */
export const pairs = (items) => items.flatMap((item, index) => (index % 2 ? [] : [[item, items[index + 1]]]));

/**
 * A map, which RESP2 sends as alternating names and values.
 * @type {(items: Reply[]) => Record<string, Reply>}
 */
export const record = (items) => Object.fromEntries(pairs(items).map(([name, value]) => [typeof name === 'string' ? name : decode(name), value]));

/** @type {(bytes: Uint8Array) => Reply[]} */
function parseReplies(bytes) {
  let at = 0;
  /** @param {number} end */
  function takeUntil(end) {
    const taken = bytes.subarray(at, end);
    at = end + '\r\n'.length;
    return taken;
  }
  /** @returns {Reply} */
  function next() {
    const line = decode(takeUntil(bytes.indexOf(0x0d, at)));
    const rest = line.slice(1);
    switch (line[0]) {
      case '+': return rest;
      case '-': return new Error(rest);
      case ':': return BigInt(rest);
      case '$': return rest === '-1' ? null : takeUntil(at + Number(rest));
      case '*': return rest === '-1' ? null : Array.from({ length: Number(rest) }, next);
      default: throw new Error('The reply is not RESP2.');
    }
  }
  const replies = [];
  while (at < bytes.length) replies.push(next());
  return replies;
}
