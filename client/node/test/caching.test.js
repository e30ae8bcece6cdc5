// What the shared scenarios in tests/clients do not reach of the loading cache.
const assert = require("node:assert/strict");
const { execFile } = require("node:child_process");
const { test } = require("node:test");
const { inspect, promisify } = require("node:util");
const exact = require("../dist/exact-json");
const { ABSENT, startWithKeys } = require("./fake-keys");
const { failed, refusedStatus, start } = require("./fake-node");

const OPTIONS = { prefix: "a/", ttlMs: 60_000 };

/** The node refuses every Load, so loads bypass it. */
async function startWithoutTickets(context) {
  const started = await start(context);
  started.node.frames.serve((frame) => frame.answer(frame.keys.map(() => ({}))));
  started.node.calls.serve(({ respond }) => respond(refusedStatus("WRONG_TYPE")));
  return started;
}

test("a key that cannot be loaded is bypassed, except under write-behind, and each caller gets a copy", async (context) => {
  const { client } = await startWithoutTickets(context);
  const cache = client.cache(OPTIONS);
  const load = context.mock.fn(() => ({ n: 1 }));
  const rows = await Promise.all([cache.getOrLoad(1, load), cache.getOrLoad("1", load)]);
  rows[0].n++;
  assert.deepEqual(rows, [{ n: 2 }, { n: 1 }]);
  await assert.rejects(client.cache({ ...OPTIONS, writeBehind: true }).getOrLoad(1, load), { reason: "WRONG_TYPE" });
  assert.equal(load.mock.callCount(), 1);
});

test("a former primary that refuses the read is a miss", async (context) => {
  const { client, node } = await start(context);
  node.frames.serve((frame) => frame.answer(frame.keys.map(() => failed("READ_ONLY"))));
  node.calls.serve(({ respond }) => respond(refusedStatus("WRONG_TYPE")));
  const loaded = await client.cache(OPTIONS).getOrLoad(1, () => 7);
  assert.equal(loaded, 7);
});

test("a loader needs no second slot for another key, and is refused its own key", async (context) => {
  const { client } = await startWithoutTickets(context);
  const cache = client.cache({ ...OPTIONS, maxBypassLoads: 1 });
  const nested = (key) => cache.getOrLoad(1, () => cache.getOrLoad(key, () => 0));
  assert.equal(await nested(2), 0);
  await assert.rejects(nested(1), { field: "loader" });
});

test("a loader does not wait for a load that needs its slot", { timeout: 20_000 }, async (context) => {
  const { client } = await startWithoutTickets(context);
  const cache = client.cache({ ...OPTIONS, maxBypassLoads: 1 });
  const inner = () => cache.getOrLoad(2, () => 0);
  assert.deepEqual(await Promise.all([cache.getOrLoad(1, inner), inner()]), [0, 0]);
});

test("what JSON lacks comes back, and stays plain JSON for other languages", () => {
  const bare = (fields) => Object.assign(Object.create(null), fields);
  const value = [new Date(0), -(2n ** 63n), Buffer.of(1), undefined, bare({}), bare({ a: -0 }), 2 ** 60, "\n\r\r\n1"];
  const text = exact.stringify(value);
  assert.deepStrictEqual(exact.parse(text), value);
  assert.deepEqual(JSON.parse(text).slice(0, 4), ["1970-01-01T00:00:00.000Z", -(2 ** 63), ":base64:AQ==", null]);
  assert.deepStrictEqual(
    exact.parse(exact.stringify(JSON.parse('{"__proto__": 1e300}'))),
    JSON.parse('{"__proto__": 1e300}'),
  );
});

test("a stored number that JavaScript would round is a miss", () => {
  for (const text of ["[9007199254740993]", "0.12345678901234567890"]) assert.throws(() => exact.parse(text), /round/);
  assert.deepEqual(exact.parse('["9007199254740993", 0.10000000000000000000]'), ["9007199254740993", 0.1]);
});

test("a value that would change reaches only its own caller", async (context) => {
  const { client } = await startWithoutTickets(context);
  const cache = client.cache(OPTIONS);
  const cycle = {};
  cycle.self = cycle;
  const values = [new Map(), new (class Row {})(), [NaN], new Array(1), { [Symbol()]: 1 }, new Date(NaN), cycle];
  values.push(new Float32Array(1), { toJSON: () => 1 });
  const results = await Promise.all(values.map((value) => cache.getOrLoad(1, () => value)));
  for (const [at, value] of values.entries()) assert.equal(results[at], value);
});

test("a value that would change is never stored", () => {
  const getter = Object.defineProperty({}, "now", { get: Date.now, enumerable: true });
  const hidden = Object.defineProperty(new Date(0), "zone", { value: "UTC" });
  for (const value of [getter, hidden, Object.assign(new Array(1), { a: 1 })]) {
    assert.throws(() => exact.stringify(value), exact.InexactError);
  }
});

test("null and undefined share the marker of absence, and each comes back in any process", async (context) => {
  const { client, other, stored } = await startWithKeys(context);
  const caches = [client, other].map((each) => each.cache(OPTIONS));
  for (const absence of [null, undefined, null]) {
    await caches[0].invalidate(1);
    assert.equal(await caches[0].getOrLoad(1, () => absence), absence);
    assert.deepEqual([stored.get("a/1").value, stored.get("a/1").ttlMs], [ABSENT, 5000]);
    for (const cache of [...caches, ...caches]) assert.equal(await cache.getOrLoad(1, assert.fail), absence);
  }
});

test("a caller that hangs up fails alone, and leaves no claim", async (context) => {
  const { client, stored } = await startWithKeys(context);
  const cache = client.cache(OPTIONS);
  const hangUp = () => AbortSignal.abort().throwIfAborted();
  const [first, second] = await Promise.allSettled([cache.getOrLoad(1, hangUp), cache.getOrLoad(1, () => "row")]);
  assert.deepEqual([first.reason.name, second.value], ["AbortError", "row"]);
  await assert.rejects(cache.getOrLoad(2, hangUp));
  assert.equal(stored.has("a/2"), false);
});

test("a date that is written behind is plain JSON for the table, and a date for a hit", async (context) => {
  const { client, stored } = await startWithKeys(context);
  const cache = client.cache({ ...OPTIONS, writeBehind: true });
  await cache.set(1, { born: new Date(0) });
  assert.deepEqual(JSON.parse(stored.get("a/1").value), { born: "1970-01-01T00:00:00.000Z" });
  assert.deepEqual(await cache.getOrLoad(1, assert.fail), { born: new Date(0) });
});

test("no warning or error has a key, a value or the name of a field", async (context) => {
  const { client, stored, logs } = await startWithKeys(context);
  const cache = client.cache({ ...OPTIONS, writeBehind: true });
  const cycle = {};
  cycle.SECRET = cycle;
  stored.write("a/SECRET1", Buffer.from("{SECRET"));
  const outcomes = await Promise.allSettled([
    cache.getOrLoad("SECRET1", () => ({ SECRET: new Map() })),
    cache.getOrLoad("SECRET2", () => cache.getOrLoad("SECRET2", () => 1)),
    cache.getOrLoad(4711.5, () => 1),
    cache.set(1, cycle),
    cache.set(1, { toJSON: () => JSON.parse("{SECRET") }),
    client.put("k", 4711),
  ]);
  const messages = inspect([outcomes.slice(1).map(({ reason }) => reason.message), logs.items]);
  assert.doesNotMatch(messages, /SECRET|4711/);
  assert.match(messages, /a\/#636d2885 asks/);
  assert.equal(logs.items.length, 2);
});

test("a process ends in spite of a near cache, an outage and a pending invalidation", async (context) => {
  const { node } = await start(context); // It answers no call.
  const program = `
    const { connect } = require(${JSON.stringify(require.resolve(".."))});
    const options = { endpoints: "${node.address}", timeoutMs: 200, outageTimeoutMs: 50, nearCache: { prefixes: [""] } };
    const cache = connect(options).cache(${JSON.stringify(OPTIONS)});
    cache.getOrLoad(1, () => "row").then((row) => cache.invalidate(1).catch(({ name }) => console.log(row, name)));`;
  const { stdout, stderr } = await promisify(execFile)(process.execPath, ["-e", program], { timeout: 60_000 });
  assert.equal(stdout, "row InvalidationPendingError\n");
  assert.match(stderr, /pending invalidations are given up \(1\)/);
});
