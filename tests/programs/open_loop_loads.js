// The requests of open_loop.js, for empty servers on loopback. ioredis has its default settings, and every reply is checked.
const assert = require('node:assert/strict');
const { once } = require('node:events');
const { Redis } = require('ioredis');

/**
 * @typedef {{leader: number, follower: number, waits: boolean}} Servers Two ports, and whether WAITAOF follows each write.
 * @typedef {{send: () => Promise<unknown>, verify: () => Promise<void>}} Load `verify` checks the data after the last reply.
 * @typedef {(client: Redis, key: string) => Promise<void>} Write
 */

const HOST = '127.0.0.1';
const KEYS = 10_000;
const VALUE = 'v'.repeat(64);
const POOL_SIZE = 50;
/** Each has the default concurrency of one. */
const WORKERS = 4;

/** @type {(port: number) => Promise<Redis>} */
async function connect(port) {
  const client = new Redis(port, HOST);
  // ioredis would reconnect and repeat its requests.
  client.on('close', () => assert.fail(`the connection to port ${port} was closed`));
  await once(client, 'ready');
  return client;
}

/** @type {Map<Redis, Promise<unknown>>} */
const waitsInFlight = new Map();

/**
 * Called after the reply to a write, it waits until the primary and one replica have synced that write.
 * WAITAOF blocks its connection, so writes share the one in flight, which is behind all that have their replies.
 * @param {Redis} client
 */
function majority(client) {
  if (!waitsInFlight.has(client)) {
    // Without WAIT, a WAITAOF directly behind a write lasts until the replica's periodic acknowledgement, up to a second.
    const received = client.wait(1, 0);
    const synced = client.call('WAITAOF', 1, 1, 0).then((counts) => {
      waitsInFlight.delete(client);
      assert.match(String(counts), /^1,[12]$/);
    });
    waitsInFlight.set(client, Promise.all([received, synced]));
  }
  return waitsInFlight.get(client);
}

/** @type {Write} */
async function set(client, key) {
  assert.equal(await client.set(key, VALUE), 'OK');
}

/** @type {Write} */
async function multi(client, key) {
  const replies = await client.multi().set(key, VALUE).publish('channel', key).exec();
  assert.deepEqual(replies?.flat(), [null, 'OK', null, 0]);
}

/**
 * Lends each connection to one request at a time, in the order of arrival.
 * @param {Redis[]} idle
 * @param {(client: Redis) => Promise<unknown>} request
 * @returns {Load['send']}
 */
function pooled(idle, request) {
  /** @type {((client: Redis) => void)[]} */
  const waiting = [];
  return async () => {
    /** @type {Redis} */
    const client = idle.pop() ?? (await new Promise((resolve) => waiting.push(resolve)));
    await request(client);
    const next = waiting.shift();
    if (next) next(client);
    else idle.push(client);
  };
}

/** @type {(servers: Servers, write: Write, connections: number) => Promise<Load>} */
async function writes({ leader, waits }, write, connections) {
  const clients = await Promise.all(Array.from({ length: connections }, () => connect(leader)));
  let sent = 0;
  /** @param {Redis} client */
  const request = async (client) => {
    await write(client, `key:${sent++ % KEYS}`);
    if (waits) await majority(client);
  };
  return {
    send: connections === 1 ? () => request(clients[0]) : pooled([...clients], request),
    verify: async () => assert.equal(await clients[0].dbsize(), Math.min(sent, KEYS)),
  };
}

/** @type {(servers: Servers) => Promise<Load>} */
async function get({ leader, follower }) {
  const [writer, reader] = await Promise.all([leader, follower].map(connect));
  await set(writer, 'key');
  assert.equal(await writer.wait(2, 0), 2);
  return {
    send: async () => assert.equal(await reader.get('key'), VALUE),
    verify: async () => assert.equal(await reader.dbsize(), 1),
  };
}

/** Numbered requests that end with an event on another connection, exactly once. */
class Deliveries {
  sent = 0;
  /** @type {Map<number, (value: unknown) => void>} */
  pending = new Map();

  /** @param {(id: number) => Promise<unknown>} request */
  send(request) {
    const id = this.sent++;
    return { delivered: new Promise((resolve) => this.pending.set(id, resolve)), replied: request(id) };
  }

  /** @param {number} id */
  deliver(id) {
    this.pending.get(id)?.(id);
    assert.ok(this.pending.delete(id), `${id} was delivered twice`);
  }
}

/**
 * A request lasts until the subscriber has the message.
 * @type {(servers: Servers) => Promise<Load>}
 */
async function publish({ leader, follower }) {
  const [publisher, subscriber] = await Promise.all([leader, follower].map(connect));
  const messages = new Deliveries();
  subscriber.on('message', (_, id) => messages.deliver(Number(id)));
  await subscriber.subscribe('channel');
  return {
    send: () => messages.send((id) => publisher.publish('channel', String(id))).delivered,
    // PONG follows the replies to all messages.
    verify: async () => assert.equal(await publisher.ping(), 'PONG'),
  };
}

/**
 * A request lasts until its job is added and completed. Only the producer can send WAITAOF.
 * @type {(servers: Servers) => Promise<Load>}
 */
async function jobs({ leader, waits }) {
  const { Queue, Worker } = require('bullmq');
  const producer = await connect(leader);
  const queue = new Queue('jobs', { connection: producer });
  const connection = { host: HOST, port: leader, maxRetriesPerRequest: null };
  const workers = Array.from({ length: WORKERS }, () => new Worker('jobs', async () => {}, { connection }));
  const completions = new Deliveries();
  for (const worker of workers) {
    worker.on('completed', (job) => completions.deliver(job.data.id));
    // BullMQ catches the exceptions of its listeners.
    worker.on('error', (error) => process.nextTick(assert.fail, error));
  }
  await Promise.all([queue, ...workers].map((it) => it.waitUntilReady()));
  /** @param {number} id */
  const add = async (id) => {
    await queue.add('job', { id });
    if (waits) await majority(producer);
  };
  return {
    send: () => Promise.all(Object.values(completions.send(add))),
    verify: async () => assert.equal(await queue.getCompletedCount(), completions.sent),
  };
}

/** @type {Record<string, (servers: Servers) => Promise<Load>>} */
const loads = {
  set: (servers) => writes(servers, set, 1),
  multi: (servers) => writes(servers, multi, 1),
  pool: (servers) => writes(servers, set, POOL_SIZE),
  get,
  publish,
  jobs,
};

module.exports = { loads };
