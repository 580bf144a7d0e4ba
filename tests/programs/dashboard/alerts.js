// Renders every alert. Faults that take long to cause are written into the node's real status and samples.
const assert = require('node:assert/strict');
const { click, confirm, go, logIn, password, see } = require('./harness');

/** A copy with other values, only for fields that the server sends. */
function changed(real, fields) {
  for (const name of Object.keys(fields)) assert.ok(name in real, `the server sends no ${name}`);
  return { ...real, ...fields };
}

/** Each case has the changes to the status and to the sample, and a pattern for each alert, in order. */
function cases(real) {
  const [[ownNode], [ownShard]] = [real.nodes, real.shards];
  const node = (name, fields) => changed(ownNode, { id: name, name, ...fields });
  const replica = (name, fields) => changed(ownShard.voters[0], { node: name, name, ...fields });
  const shard = (number, fields) => changed(ownShard, { shard: number, voters: ['a', 'b', 'c'].map((it) => replica(it)), ...fields });
  const check = (result, age) => changed(ownShard.last_check, { result, age_seconds: age });
  const cluster = (state, forming = null) => changed(real.cluster, { state, forming });
  const backup = (age, error) => changed(real.backup, { age_seconds: age, error });
  const down = { alive: false };
  const leaderless = { members_from: 'plan', busy: null, keys_in_doubt: null };
  return [
    [{
      cluster: cluster('degraded'),
      nodes: [ownNode, node('a', { refuses_writes: true }), node('b'), node('c'), node('d', down)],
      shards: [
        shard(0, { voters: [replica('a'), replica('b', { stuck: true }), replica('c', { quarantined: true, forked: true })] }),
        shard(1, { voters: [replica('a')], learners: [replica('b', { forked: true })] }),
        shard(2, { last_check: check('no_majority', 1), last_mismatch: check('no_majority', 1) }),
        shard(3, { last_mismatch: check('diverged', 7199) }),
        shard(4, { last_mismatch: check('diverged', 7200), busy: true }),
      ],
      conflicts: [{ message: 'this node belongs to cluster 1, but cluster 2 runs at b', advice: 'save each with `piccolo export`' }],
      backup: backup(2, 'cannot delete a file'),
      spanning: [{ prefixes: ['jobs:'] }],
      imports: [{ name: 'follow', silence_seconds: 20, lag_seconds: 0, not_imported: 2 }],
    }, { memory: 900, memory_limit: 1000 }, [
      /^The disk of a is full/, /^b has stopped following shard 1/, /^c is quarantined in shard 0/, /shard 2 differ, and no majority/,
      /cluster 2 runs at b\.Save each with `piccolo export`\.$/, /^A script is blocking shard 4/, /^b is not catching up on shard 0/,
      /^d is down.*piccolo node remove d /, /^Fewer than 3 voters in shard 1/, /shard 3 differed/, /n1 uses 90 % of 1000 B/,
      /^The backup is failingCannot delete a file/, /silent for 20s.*In 9m 40s/, /at least 2 writes/, /^Requests on jobs: keep spanning/,
    ]],
    [{
      cluster: cluster('no_quorum'),
      nodes: [ownNode, node('a', { ...down, down_since_unix_ms: real.time_unix_ms - 5000 })],
      shards: [
        shard(0, { ...leaderless, voters: [replica('a', down)] }),
        shard(1, leaderless),
        shard(2, { voters: [replica('a', down), replica('b'), replica('c')], keys_in_doubt: ['y', 'z'] }),
      ],
      warnings: ['shard 1 is busy'],
      backup: backup(40, 'no archiver'),
      imports: [{ name: 'follow/1', silence_seconds: 1, lag_seconds: 7, not_imported: 0 }],
    }, {}, [
      /\(5s ago\)Affects shards 0–2/, /^No quorum for shard 0.*piccolo recover/, /^No leader for shard 1/, /^Reduced redundancy in shard 2/,
      /^Keys are locked in shard 2.*: y, z$/, /^shard 1 is busy/, /failing: no restore point for 40sNo archiver\.$/, /^An import is running: follow\/1Its last batch was 1s ago, and 7s behind/,
    ]],
    [{
      nodes: [ownNode, node('a', { slow: 'network', sick: false }), node('b', { slow: 'disk', sick: true })],
      warnings: ['a is slow: its network takes 40 ms', 'b is slow: its disk hangs'],
    }, {}, [/^b is slow: its disk hangs.*fails its readiness probes/, /^a is slow: its network takes 40 msIt hands over leadership, and/]],
    [{ backup: backup(30, null) }, { restores: 1500 }, [/behind: no restore point for 30s.*piccolo export/, /1\.5k RESTORE/]],
    [{ cluster: cluster('no_quorum'), shards: [], backup: backup(40, 'no archiver') }, {}, [/^This node has no cluster map/, /No archiver\.$/]],
    [{ cluster: cluster('forming', 'waiting for 2 nodes'), shards: [] }, {}, [/^waiting for 2 nodes$/]],
    [{ backup: changed(backup(30, null), { newest_point_unix_ms: null }) }, {}, [/^The backup is behind/]],
  ];
}

async function alerts(page, redis) {
  const piccolo = async (word) => JSON.parse(await redis.call('PICCOLO', word));
  const shown = page.getByLabel('Alerts').getByRole('listitem');
  const answered = async (field) => page.waitForResponse(async (response) => (await response.text().catch(() => '')).includes(field));
  const sampled = answered('"restores"');
  await logIn('default', password);
  const frame = (await (await sampled).json()).findLast((it) => Object.keys(it.nodes).length);
  await piccolo('VERIFY');
  await answered('"last_check":{');
  const real = await piccolo('STATUS');

  // The dashboard knows the server's warning by its text, and replaces it.
  await redis.config('SET', 'busy-reply-threshold', 10, 'script-max-steps', 1e11);
  const script = assert.rejects(redis.eval('while true do end', 1, 'key'), /killed/);
  await see('A script is blocking shard 0');
  assert.equal(await shown.getByText('busy-reply-threshold').count(), 1);
  await click('Kill script');
  await confirm('Kill');
  await script;

  for (const [status, sample, expected] of cases(real)) {
    const text = JSON.stringify(changed(real, { warnings: [], backup: null, ...status }));
    const body = `$${Buffer.byteLength(text)}\r\n${text}\r\n`;
    const json = [{ ...frame, nodes: { [real.node]: changed(frame.nodes[real.node], sample) } }];
    await page.route(/pipeline$/, (route) => (route.request().postData().includes('STATUS') ? route.fulfill({ body }) : route.continue()));
    await page.route(/dashboard\/cluster\?/, (route) => route.fulfill({ json }));
    await page.reload();
    for (const [index, pattern] of expected.entries()) await shown.nth(index).filter({ hasText: pattern }).waitFor();
    assert.equal(await shown.count(), expected.length);
  }
  await see('BackupUnknown');
  await go('Backups');
  await see('unknown to this node');
}

async function memory(page, redis) {
  await redis.mset(Array.from({ length: 2000 }, (_, index) => [index, 'v'.repeat(1000)]).flat());
  await logIn('default', password);
  await see('Healthy');
  for (const policy of ['noeviction', 'volatile-lru']) {
    await redis.config('SET', 'maxmemory', '1mb', 'maxmemory-policy', policy);
    await assert.rejects(redis.set('key', 'v'), /OOM/);
    await page.reload();
    await see('Memory is full: writes are refused');
  }
  await redis.config('SET', 'maxmemory-policy', 'allkeys-lru');
  await see('Keys are evicted');
}

async function tiering(page, redis) {
  // A large node spills only when its memory is nearly full.
  await page.route('**/dashboard/cluster?*', async (route) => {
    const json = await (await route.fetch()).json();
    for (const sample of json.flatMap((frame) => Object.values(frame.nodes))) sample.memory = 0.97 * sample.memory_limit;
    await route.fulfill({ json });
  });
  await logIn('default', password);
  for (const text of [/files: [\d.]+ MiB of 256 MiB/, '7.76 MiB of 8 MiB', '8,000']) await see(text);
  assert.equal(await page.locator('progress.bad[max="8388608"]').or(page.getByText('Memory is')).count(), 0);
  await page.unrouteAll({ behavior: 'wait' });
  await go('Metrics');
  await see('Disk read time');
  await go('Overview');
  await redis.config('SET', 'maxmemory', '500kb');
  await see('of what its memory limit and tiering.disk_limit allow');
}

module.exports = { alerts, memory, tiering };
