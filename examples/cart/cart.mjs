// Changes a shopping cart, and counts the changes: `node cart.mjs NODE LEVEL CART PATCH...`. See README.md.
const [node, level, cart, ...patches] = process.argv.slice(2);
for (const [table, body] of patches.flatMap((patch) => [['docs', patch], ['counts', '1']])) {
  const response = await fetch(`http://${node}/v1/dunlin/${table}/${cart}?consistency=${level}`, { method: 'PATCH', body });
  if (!response.ok) throw new Error(await response.text());
}
