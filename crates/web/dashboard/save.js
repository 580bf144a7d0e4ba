// Writes to a key only if it still has the type and the value that the page has shown.

import { call, isDenied, send } from './api.js';
import { toByteString } from './text.js';

/** @import { Command, Reply } from './api.js' */
/**
 * @typedef {object} Check
 * @property {Command} read
 * @property {string | Uint8Array} expected Its reply; an integer as text.
 * @property {Context} [context] It must be unchanged too.
 * @property {(reply: Reply) => Error} explain Describes any other reply, or a change of the context.
 */
/** @typedef {{ read: Command, digest: string }} Context What a value is a part of: its JSON array or object, or its page of a list. */
/**
 * @typedef {object} Change
 * @property {number} db
 * @property {Uint8Array} key
 * @property {Check[]} checks
 * @property {Command[]} writes Several need atomicity.
 * @property {boolean} [needsAtomicity] A write after a separate check could hit another element.
 */

/** Any write to the key aborts a transaction, even if the checks still pass. */
const ATTEMPTS_MAX = 20;
/** A longer value is not sent back for comparison, because a request has a size limit. */
const EXPECTED_BYTES_MAX = 256 * 1024;

/** ARGV has the number of checks, then each command after its length. A check begins with its expected reply, or the digest of that. */
const SCRIPT = `local function digest(reply)
  local items = type(reply) == 'table' and reply or { reply or nil }
  for at, item in ipairs(items) do items[at] = redis.sha1hex(item) end
  return 'sha1:' .. redis.sha1hex(table.concat(items))
end
local checks, at, reply = tonumber(ARGV[1]), 2
while at < #ARGV do
  local last = at + ARGV[at]
  if checks > 0 then
    reply = redis.call(unpack(ARGV, at + 2, last))
    local text = type(reply) == 'table' and reply.ok or reply and tostring(reply)
    if text ~= ARGV[at + 1] and digest(reply) ~= ARGV[at + 1] then return end
  else
    reply = redis.pcall(unpack(ARGV, at + 1, last))
    if type(reply) == 'table' and reply.err then break end
  end
  checks, at = checks - 1, last + 1
end
return reply`;

/** @type {(change: Change) => Promise<Reply>} */
function byScript({ db, key, checks, writes }) {
  const commands = [...checks.map(({ read, expected }) => [expected, ...read]), ...writes];
  return call(['EVAL', SCRIPT, 1, key, checks.length, ...commands.flatMap((words) => [words.length, ...words])], db);
}

/** @type {(change: Change) => Promise<Reply>} See src/api/save.rs. */
async function byTransaction({ db, key, checks, writes }) {
  const body = [key, checks.map(({ read }) => read), checks.map(({ expected }) => expected), writes];
  /** @type {(Reply[] | null)[]} */
  const [replies] = await send('dashboard/save', body, { db });
  const error = replies?.find((reply) => reply instanceof Error);
  if (error) throw error;
  return replies && replies.at(-1);
}

/**
 * Takes the best way that the user is permitted. The script comes first, because a busy key cannot starve it.
 * Returns null if nothing was written.
 * @type {(change: Change) => Promise<Reply>}
 */
const commit = (change) => byScript(change)
  .catch((error) => (isDenied(error) ? byTransaction(change) : Promise.reject(error)))
  .catch((error) => (isDenied(error) && !change.needsAtomicity ? call(change.writes[0], change.db) : Promise.reject(error)));

/** @param {Reply} reply */
const comparable = (reply) => (reply instanceof Uint8Array ? toByteString(reply) : reply?.toString());

/** @type {(read: Command, db: number) => Promise<string>} See src/api/save.rs. */
async function digestOf(read, db) {
  const [reply] = await send('dashboard/digest', read, { db });
  if (reply instanceof Error) throw reply;
  return reply ?? '';
}

/**
 * Call it before reading the part. A failure does not prevent viewing that, and the save reports it.
 * @type {(read: Command, db: number) => Promise<Context>}
 */
export const loadContext = async (read, db) => ({ read, digest: await digestOf(read, db).catch(() => '') });

/**
 * Throws the check's explanation if it fails. Otherwise returns the check that the server repeats with the write.
 * @type {(check: Check, db: number) => Promise<Check>}
 */
async function verify(check, db) {
  const { read, expected, context, explain } = check;
  const digested = context?.read ?? (expected.length > EXPECTED_BYTES_MAX && read);
  const digest = digested ? await digestOf(digested, db) : '';
  const reply = await call(read, db);
  if (comparable(reply) !== comparable(expected) || (context && digest !== context.digest)) throw explain(reply);
  return digested ? { read: digested, expected: digest, explain } : check;
}

/**
 * Returns the reply of the last write, or throws the explanation of the first check that fails.
 * @type {(change: Change) => Promise<Reply>}
 */
export async function save(change) {
  for (let attempts = 0; attempts < ATTEMPTS_MAX; attempts++) {
    const checks = [];
    for (const check of change.checks) checks.push(await verify(check, change.db));
    const reply = await commit({ ...change, checks });
    if (reply !== null) return reply;
  }
  throw new Error('Not saved: other clients keep writing to this key. Try again, or as a user who may run EVAL.');
}
