// Shopping carts that keep concurrent additions: `node cart.js [HOST]`. See README.md.
'use strict';

const { randomUUID } = require('node:crypto');
const { Client, types } = require('cassandra-driver');

const CARTS = 10;
const WRITERS = 4;
const ITEMS_PER_WRITER = 5;

const client = new Client({
  contactPoints: [process.argv[2] ?? '127.0.0.1'],
  localDataCenter: 'datacenter1',
  keyspace: 'dunlin',
  queryOptions: { prepare: true, consistency: types.consistencies.quorum },
});

// Returns the items of all siblings, and their context. A new cart has neither.
async function read(cart) {
  const { rows } = await client.execute('SELECT value, CONTEXT(value) AS context FROM kv WHERE key = ?', [cart]);
  return { items: new Set(rows.flatMap((row) => JSON.parse(row.value))), context: rows[0]?.context ?? null };
}

// Adds an item. The write replaces only the siblings that were read.
async function add(cart, item) {
  const { items, context } = await read(cart);
  const value = JSON.stringify([...items.add(item)]);
  await client.execute('INSERT INTO kv (key, value) VALUES (?, ?) USING CONTEXT ?', [cart, value, context]);
}

// Lets all writers fill a new cart at once, and returns the number of items in it.
async function race() {
  const cart = `cart-${randomUUID()}`;
  const write = async (writer) => {
    for (let number = 0; number < ITEMS_PER_WRITER; number++) {
      await add(cart, `item-${writer}-${number}`);
    }
  };

  await Promise.all(Array.from({ length: WRITERS }, (_, writer) => write(writer)));
  return (await read(cart)).items.size;
}

async function main() {
  let kept = 0;
  for (let round = 0; round < CARTS; round++) {
    kept += await race();
  }
  console.log(`kept ${kept} of ${CARTS * WRITERS * ITEMS_PER_WRITER} items`);
}

main().finally(() => client.shutdown());
