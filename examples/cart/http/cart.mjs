// Adds items to a shopping cart: `node cart.mjs URL ITEM...`. See ../README.md.
const [url, ...items] = process.argv.slice(2);
for (const item of items) {
  const row = await (await fetch(url, { headers: { Accept: 'application/json' } })).json();
  if (!row.values) throw new Error(row.detail);
  const cart = new Set(row.values.flatMap((value) => JSON.parse(value))).add(item);
  const headers = { 'Dunlin-Context': row.context };
  const response = await fetch(url, { method: 'PUT', headers, body: JSON.stringify([...cart]) });
  if (!response.ok) throw new Error(await response.text());
}
