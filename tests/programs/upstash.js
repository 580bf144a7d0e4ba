// Upstash's client against the data API. Usage: node upstash.js URL TOKEN
const assert = require('node:assert/strict');
const { Redis } = require('@upstash/redis');

const [url, token] = process.argv.slice(2);

async function exercise(redis) {
  assert.equal(await redis.flushall(), 'OK');
  assert.equal(await redis.set('user', { name: 'Åse' }, { ex: 1000 }), 'OK');
  assert.deepEqual(await redis.mget('user', 'none'), [{ name: 'Åse' }, null]);
  await redis.hset('hash', { count: 1, flag: true, word: 'OK' });
  assert.deepEqual(await redis.hgetall('hash'), { count: 1, flag: true, word: 'OK' });
  await redis.zadd('scores', { score: 0.1 + 0.2, member: 'a' });
  assert.deepEqual(await redis.zrange('scores', 0, -1, { withScores: true }), ['a', 0.1 + 0.2]);
  await redis.xadd('stream', '1-1', { field: 'value' });
  assert.deepEqual(await redis.xrange('stream', '-', '+'), { '1-1': { field: 'value' } });
  assert.deepEqual((await Promise.all([redis.incr('n'), redis.incr('n')])).sort(), [1, 2]);
  for (const batch of [redis.pipeline(), redis.multi()]) {
    assert.deepEqual(await batch.set('n', 1).incr('n').type('n').exec(), ['OK', 2, 'string']);
  }
  assert.deepEqual(await redis.createScript("return {redis.call('SET', KEYS[1], 1)}").exec(['k'], []), ['OK']);
  await assert.rejects(redis.get('hash'), /WRONGTYPE/);

  const subscriber = redis.subscribe('news');
  const next = (event) => new Promise((resolve) => subscriber.on(event, resolve));
  await next('subscribe');
  const [received] = await Promise.all([next('message'), redis.publish('news', { text: 'a,b\nc' })]);
  assert.deepEqual(received, { channel: 'news', message: { text: 'a,b\nc' } });
  await subscriber.unsubscribe();
}

async function main() {
  await exercise(new Redis({ url, token }));
  await exercise(new Redis({ url, token, responseEncoding: 'base64', enableAutoPipelining: false }));
  await assert.rejects(new Redis({ url, token: 'wrong' }).get('user'), /WRONGPASS/);
  process.exit(0);
}

// A promise that never settles must not pass.
process.exitCode = 1;
main();
