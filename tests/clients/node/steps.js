// Tests the Node.js driver; started by ../run.py, to which it reports as described in ../runner.py. The nodes' addresses
// are in DUNLIN_NODES. With a superuser's password in DUNLIN_SUPERUSER it only logs in. A warning in the driver's log
// fails the step.
'use strict';

const { deepStrictEqual: same, ok } = require('node:assert');
const { isDeepStrictEqual } = require('node:util');
const { Client, mapping, types } = require('cassandra-driver');

const password = process.env.DUNLIN_SUPERUSER;
const PARTITION = "FROM node.chat WHERE room = 'a' AND day = 1";
const warnings = [];
let client;

async function step(name, body) {
  const start = Date.now();
  try {
    await body();
    same(warnings.splice(0), []);
    console.log(`passed ${name} (${((Date.now() - start) / 1000).toFixed(1)} s)`);
  } catch (error) {
    console.log(`failed ${name}: ${String(error).replace(/\s+/g, ' ').slice(0, 2000)}`);
  }
}

async function connect(options) {
  const connected = new Client({
    contactPoints: process.env.DUNLIN_NODES.split(',').slice(0, 1),
    localDataCenter: 'datacenter1',
    credentials: password ? { username: 'admin', password } : undefined,
    queryOptions: { consistency: types.consistencies.quorum },
    refreshSchemaDelay: 10,
    ...options,
  });
  connected.on('log', (level, _source, text) => {
    // The driver first tries the protocol of DataStax Enterprise, and logs the refusal with Cassandra too.
    if (['warning', 'error'].includes(level) && !/protocol version/i.test(text)) warnings.push(text);
  });
  await connected.connect();
  return connected;
}

async function firstColumn(query, values) {
  const found = [];
  for await (const row of await client.execute(query, values, { prepare: true, fetchSize: 7 })) found.push(row.get(0));
  return found;
}

async function schema() {
  await client.execute("CREATE KEYSPACE node WITH replication = {'class': 'NetworkTopologyStrategy', 'datacenter1': 3}");
  await client.execute(`CREATE TABLE node.chat (room text, day int, seq int, topic text STATIC, body text, took duration,
    PRIMARY KEY ((room, day), seq)) WITH CLUSTERING ORDER BY (seq DESC)`);
  const chat = await client.metadata.getTable('node', 'chat');
  same(chat.partitionKeys.map((column) => column.name), ['room', 'day']);
  same(chat.clusteringOrder, ['DESC']);
  ok(chat.columnsByName.topic.isStatic);
  ok(await client.metadata.getTable('system', 'local'));
}

async function partitions() {
  const query = 'INSERT INTO node.chat (room, day, seq, topic, body) VALUES (?, ?, ?, ?, ?)';
  const all = [...Array(40).keys()];
  await client.batch(all.map((seq) => ({ query, params: ['a', 1, seq, 'tea', 'hello'] })), { prepare: true });
  await client.execute(`DELETE ${PARTITION} AND seq < :first`, { first: 10 }, { prepare: true });
  same(await firstColumn(`SELECT seq ${PARTITION} AND seq < ? ORDER BY seq ASC`, [30]), all.slice(10, 30));
  same(await firstColumn(`SELECT seq ${PARTITION} AND seq IN ?`, [[5, 15, 25]]), [25, 15]);
  same(await firstColumn('SELECT topic FROM node.chat PER PARTITION LIMIT 1'), ['tea']);
}

async function collections() {
  await client.execute('CREATE TYPE node.place (city text, zip int)');
  await client.execute('CREATE TABLE node.carts (k int PRIMARY KEY, m map<text, frozen<place>>, v vector<float, 2>)');
  const home = { city: 'Oslo', zip: null };
  await client.execute('UPDATE node.carts SET m[?] = ?, v = ? WHERE k = 1', ['home', home, new Float32Array([0.5, 2])], { prepare: true });
  same(await firstColumn('SELECT m FROM node.carts WHERE m CONTAINS KEY ? ALLOW FILTERING', ['home']), [{ home }]);
  same([...(await firstColumn('SELECT v FROM node.carts'))[0]], [0.5, 2]);
  same(await firstColumn(`SELECT max(seq) ${PARTITION}`), [39]);
}

async function conditions() {
  const query = "INSERT INTO node.chat (room, day, seq, body) VALUES ('c', 1, ?, ?) IF NOT EXISTS";
  const options = { prepare: true, serialConsistency: types.consistencies.localSerial };
  ok((await client.execute(query, [1, 'first'], options)).wasApplied());
  const again = await client.execute(query, [1, 'second'], options);
  same([again.wasApplied(), again.first().body], [false, 'first']);
  const both = [2, 3].map((seq) => ({ query, params: [seq, 'batch'] }));
  for (const applied of [true, false]) same((await client.batch(both, options)).wasApplied(), applied);
}

async function counters() {
  await client.execute('CREATE TABLE node.views (k int PRIMARY KEY, n counter)');
  const query = 'UPDATE node.views SET n = n + ? WHERE k = 1';
  await client.batch([5, -2].map((n) => ({ query, params: [n] })), { prepare: true, counter: true });
  same((await firstColumn('SELECT n FROM node.views')).map(String), ['3']);
}

// Applies changes until the mirror is as expected at the end of a page. Returns that page's token.
async function follow(rows, mirror, expected) {
  for (const end = Date.now() + 30000; Date.now() < end;) {
    const [change, key, value, token] = (await rows.next()).value.values();
    if (change === 'reset') mirror.clear();
    if (change === 'row') mirror.set(key, value);
    if (change === 'delete') mirror.delete(key);
    if (change === 'caught_up' && isDeepStrictEqual(Object.fromEntries(mirror), expected)) return token;
  }
  throw new Error(`the mirror is ${[...mirror]}, expected ${Object.entries(expected)}`);
}

async function watchByPaging() {
  const watch = async (...request) => (await client.execute(...request))[Symbol.asyncIterator]();
  const insert = 'INSERT INTO node.watched (k, v) VALUES (?, ?)';
  await client.execute('CREATE TABLE node.watched (k text PRIMARY KEY, v text)');
  for (const key of 'abc') await client.execute(insert, [key, 'old']);
  const rows = await watch('WATCH * FROM node.watched', [], { fetchSize: 2 });
  const mirror = new Map([['local', 'removed by the reset']]);
  await follow(rows, mirror, { a: 'old', b: 'old', c: 'old' });
  // A page without changes must not end the iteration.
  await follow(rows, mirror, Object.fromEntries(mirror));
  await client.execute(insert, ['b', 'new']);
  const token = await follow(rows, mirror, { a: 'old', b: 'new', c: 'old' });

  await client.execute("DELETE FROM node.watched WHERE k = 'a'");
  const resumed = await watch('WATCH * FROM node.watched USING SINCE ?', [token], { prepare: true });
  await follow(resumed, mirror.set('local', 'kept'), { local: 'kept', b: 'new', c: 'old' });
}

async function mapper() {
  const chat = new mapping.Mapper(client, { models: { Chat: { keyspace: 'node', tables: ['chat'] } } }).forModel('Chat');
  const [key, took] = [{ room: 'b', day: 1, seq: 1 }, types.Duration.fromString('2d3h')];
  await chat.insert({ ...key, body: 'first', took });
  await chat.update({ ...key, body: 'second' });
  const found = (await chat.find({ ...key, seq: mapping.q.gt(0) })).first();
  same([found.body, String(found.took)], ['second', '2d3h']);
  await chat.remove(key);
  same(await chat.get(key), null);
}

async function traces() {
  for (const host of client.hosts.values()) {
    const { info } = await client.execute(`SELECT * ${PARTITION}`, [], { traceQuery: true, host });
    ok((await client.metadata.getTrace(info.traceId)).events.length > 0);
  }
}

async function version3() {
  const other = await connect({ protocolOptions: { maxVersion: 3 } });
  same((await other.execute(`SELECT body ${PARTITION} AND seq = ?`, [20], { prepare: true })).first().body, 'hello');
  await other.shutdown();
}

async function main() {
  await step('connect through one node, see three', async () => {
    client = await connect();
    same(client.hosts.length, 3);
  });
  if (!password) {
    await step('schema metadata', schema);
    await step('a batch, a range deletion and paged slices', partitions);
    await step('collections, a user type, a vector, a filter and an aggregate', collections);
    await step('conditional statements and batches', conditions);
    await step('counters', counters);
    await step('WATCH by paging, and resumed from a token', watchByPaging);
    await step('the object mapper', mapper);
    await step('traces of every node', traces);
    await step('protocol version 3', version3);
  }
}

// A failed step may have left connections open.
main().then(() => process.exit());
