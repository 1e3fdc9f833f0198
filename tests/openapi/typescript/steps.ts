// Calls every operation with openapi-fetch and the types that openapi-typescript has generated. ../generated.py runs it.

import { deepEqual, equal, ok } from "node:assert/strict";
import createClient from "openapi-fetch";
import type { components, paths } from "./dunlin.js";

const client = createClient<paths, `application/${string}json`>({ baseUrl: process.argv[2] });
/** The methods and paths of the operations that have succeeded. */
const called = new Set<string>();
client.use({
  onResponse({ request, response, schemaPath }) {
    if (response.ok) called.add(`${request.method.toLowerCase()} ${schemaPath}`);
  },
});

const TABLE = "/v1/{keyspace}/{table}";
const KEY = "/v1/{keyspace}/{table}/{key}";
const COMPOUND = "/v1/{keyspace}/{table}/{key}/{key2}";
const AS_ROW = { Accept: "application/json" };
const AS_JSON = { "Content-Type": "application/vnd.dunlin.value+json" } as const;

/** Returns the result of a request, which must have this status. */
async function expect<R extends { response: Response; error?: unknown }>(status: number, request: Promise<R>) {
  const result = await request;
  equal(result.response.status, status, `${result.response.url}: ${JSON.stringify(result.error)}`);
  return result;
}

async function read<T>(request: Promise<{ response: Response; data?: T }>) {
  const { data } = await expect(200, request);
  ok(data !== undefined);
  return data;
}

async function write(request: Promise<{ response: Response }>) {
  return (await expect(204, request)).response.headers;
}

function execute(body: components["schemas"]["Statement"]) {
  return read(client.POST("/v1/statement", { body }));
}

/** Reads server-sent events until the watch has caught up, and returns their data. */
async function changes(stream: ReadableStream<Uint8Array<ArrayBuffer>> | null) {
  ok(stream);
  let text = "";
  for await (const part of stream) {
    text += Buffer.from(part).toString();
    if (text.includes('"caught_up"}')) break;
  }
  return [...text.matchAll(/^data: (.*)/gm)].map(([, data]): components["schemas"]["Change"] => JSON.parse(data));
}

async function checkKeys() {
  const path = { keyspace: "dunlin", table: "kv", key: "typescript/a b" };
  const get = () => client.GET(KEY, { params: { path, header: AS_ROW } });
  const missing = (await expect(404, get())).error;
  ok(missing && "values" in missing);

  // @ts-expect-error Without the header, the quotes that openapi-fetch adds would be stored.
  void (() => client.PUT(KEY, { params: { path }, body: "milk" }));
  await write(client.PUT(KEY, { params: { path, header: AS_JSON }, body: "milk" }));
  deepEqual((await read(get())).values, ["milk"]);
  equal(await read(client.GET(KEY, { params: { path, header: { Accept: "*/*" } }, parseAs: "text" })), "milk");

  const header = { ...AS_JSON, "Dunlin-Context": missing.context };
  await write(client.PUT(KEY, { params: { path, header }, body: 'a "quote"' }));
  const siblings = (await expect(300, get())).error;
  ok(siblings && "values" in siblings);
  deepEqual(siblings.values.sort(), ['a "quote"', "milk"]);
  await write(
    client.PUT(KEY, { params: { path, header: { ...header, "Dunlin-Context": siblings.context } }, body: "tea" }),
  );

  const params = { path, header: AS_ROW, query: { watch: true } };
  const events = await changes(await read(client.GET(KEY, { params, parseAs: "stream" })));
  deepEqual(
    events.flatMap((event) => (event.change === "row" ? event.values : [])),
    ["tea"],
  );

  const renewed = await write(client.PATCH(KEY, { params: { path, query: { ttl: 600 } } }));
  const { response } = await expect(200, client.HEAD(KEY, { params: { path } }));
  ok(Number(response.headers.get("Dunlin-TTL")) > 500);
  await write(client.DELETE(KEY, { params: { path, header: { "If-Match": renewed.get("ETag") ?? "" } } }));
  await expect(404, get());
}

async function checkCounters() {
  const path = { keyspace: "dunlin", table: "counts", key: "typescript" };
  await write(client.PATCH(KEY, { params: { path }, body: 5 }));
  await write(client.PATCH(KEY, { params: { path }, body: { value: -2 } }));
  deepEqual((await read(client.GET(KEY, { params: { path, header: AS_ROW } }))).values, [3]);
}

async function checkValuesAreWrittenBackUnchanged() {
  const values = { bigint: String(2n ** 60n + 1n), timestamp: "2026-12-24 10:00:00.000Z", "list<int>": [2, 1] };
  for (const [index, [type, value]] of Object.entries(values).entries()) {
    const path = { keyspace: "dunlin", table: `values_${index}`, key: "k" };
    await execute({ statement: `CREATE TABLE ${path.table} (k text PRIMARY KEY, v ${type})` });
    await write(client.PUT(KEY, { params: { path, header: AS_JSON }, body: value }));
    deepEqual((await read(client.GET(KEY, { params: { path, header: AS_ROW } }))).values, [value]);
  }
}

async function checkRows() {
  await execute({
    statement: "CREATE TABLE files (dir text, name text, size int, kind text, PRIMARY KEY (dir, name))",
  });
  const table = { keyspace: "dunlin", table: "files" };
  const path = { ...table, key: "home", key2: "a" };
  const value = { size: 3, kind: "text" };
  await write(client.PUT(COMPOUND, { params: { path, header: AS_JSON }, body: value }));
  await write(client.PATCH(COMPOUND, { params: { path, query: { ttl: 600 } } }));
  await expect(200, client.HEAD(COMPOUND, { params: { path } }));
  deepEqual((await read(client.GET(COMPOUND, { params: { path, header: AS_ROW } }))).values, [value]);

  const put = ["b", "c"].map((name) => ({ key: ["home", name], value }));
  await write(client.POST(TABLE, { params: { path: table }, body: { put } }));
  await write(client.DELETE(COMPOUND, { params: { path } }));
  const { rows } = await read(
    client.POST(TABLE, {
      params: { path: table },
      body: {
        get: [
          ["home", "a"],
          ["home", "b"],
        ],
      },
    }),
  );
  deepEqual(
    rows.map((row) => row.values),
    [[], [value]],
  );

  deepEqual(
    (await read(client.GET(TABLE, { params: { path: table } }))).rows.map((row) => row.values),
    [[value], [value]],
  );
  const query = { limit: 10, reverse: true, keys_only: true };
  const page = await read(client.GET(`${KEY}/`, { params: { path: { ...table, key: "home" }, query } }));
  deepEqual(page, { rows: [{ key: ["home", "c"] }, { key: ["home", "b"] }], page: null });

  const watch = client.GET(TABLE, { params: { path: table, query: { watch: true } }, parseAs: "stream" });
  deepEqual(
    (await changes(await read(watch))).map((event) => event.change),
    ["reset", "row", "row", "caught_up"],
  );
}

async function checkStatements() {
  await execute({ statement: "CREATE TABLE moves (game text, turn int, piece text, PRIMARY KEY (game, turn, piece))" });
  const insert = {
    statement: "INSERT INTO moves (game, turn, piece) VALUES (?, ?, ?) IF NOT EXISTS",
    values: ["a", 1, "it's"],
  };
  deepEqual([(await execute(insert)).applied, (await execute(insert)).applied], [true, false]);
  const result = await execute({ statement: "SELECT piece FROM moves WHERE game = :game", values: { game: "a" } });
  deepEqual([result.columns, result.rows], [[{ name: "piece", type: "text" }], [{ piece: "it's" }]]);

  const path = { keyspace: "dunlin", table: "moves", key: "a", key2: "1" };
  const page = await read(client.GET(`${COMPOUND}/`, { params: { path, query: { limit: 10 } } }));
  deepEqual(
    page.rows.map((row) => row.key),
    [["a", 1, "it's"]],
  );

  const { error } = await expect(400, client.POST("/v1/statement", { body: { statement: "SELEC 1" } }));
  deepEqual([error?.code, error?.line], ["SYNTAX", 1]);
}

async function checkBlobs() {
  const BLOB = "/v1/dunlin/blobs/{key}";
  const path = { key: "typescript" };
  const bytes = Uint8Array.of(0, 34, 255);
  const header = { "Content-Type": "application/octet-stream" } as const;
  await write(client.PUT(BLOB, { params: { path, header }, body: bytes, bodySerializer: () => bytes }));
  await write(client.PATCH(BLOB, { params: { path, query: { ttl: 600 } } }));
  await expect(200, client.HEAD(BLOB, { params: { path } }));
  deepEqual(
    await read(client.GET(BLOB, { params: { path, query: { sibling: 0 } }, parseAs: "arrayBuffer" })),
    bytes.buffer,
  );

  await write(client.PUT(BLOB, { params: { path, header: AS_JSON }, body: "0xcafe" }));
  const part = await expect(
    206,
    client.GET(BLOB, { params: { path, header: { Range: "bytes=1-" } }, parseAs: "arrayBuffer" }),
  );
  deepEqual(part.data, Uint8Array.of(0xfe).buffer);
  await write(client.DELETE(BLOB, { params: { path } }));
  await expect(404, client.HEAD(BLOB, { params: { path } }));
}

async function checkDocuments() {
  const DOCUMENT = "/v1/dunlin/docs/{key}";
  const params = { path: { key: "typescript", member: "cart", member2: "milk" } };
  for (const path of [DOCUMENT, `${DOCUMENT}/{member}`, `${DOCUMENT}/{member}/{member2}`] as const) {
    await write(client.PUT(path, { params, body: { name: "tea", sizes: [1, 2] } }));
    await write(client.PATCH(path, { params, body: { sizes: null, count: 2 } }));
    await expect(200, client.HEAD(path, { params }));
    deepEqual(await read(client.GET(path, { params })), { name: "tea", count: 2 });
    await write(client.DELETE(path, { params }));
    await expect(404, client.GET(path, { params }));
  }

  await write(client.PUT(`${DOCUMENT}/{member}/{member2}`, { params, body: "two litres" }));
  deepEqual(await read(client.GET(DOCUMENT, { params })), { cart: { milk: "two litres" } });
}

equal(await read(client.GET("/health", { parseAs: "text" })), "ok\n");
await expect(200, client.HEAD("/health"));
for (const check of [
  checkKeys,
  checkCounters,
  checkValuesAreWrittenBackUnchanged,
  checkRows,
  checkStatements,
  checkBlobs,
  checkDocuments,
]) {
  await check();
}

const description = await read(client.GET("/v1/openapi.json"));
const described = Object.entries(description.paths as Record<string, object>).flatMap(([path, item]) =>
  Object.entries(item).flatMap(([method, operation]) => (operation.operationId ? [`${method} ${path}`] : [])),
);
deepEqual(
  described.filter((operation) => !called.has(operation)),
  [],
);
console.log(`the TypeScript client called ${called.size} operations`);
