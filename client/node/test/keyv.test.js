// The Keyv store, under the real Keyv and cache-manager.
const assert = require("node:assert/strict");
const { test } = require("node:test");
const { inspect } = require("node:util");
const { createCache } = require("cache-manager");
const { KeyvHoldfast } = require("holdfast-client/keyv");
const { Keyv } = require("keyv");
const { startWithKeys } = require("./fake-keys");
const { failed, refusedStatus, start } = require("./fake-node");

async function startStore(context, { keyv, writeBehind, confirmInvalidations, ...options } = {}) {
  const { client, node } = await start(context, options);
  const store = new KeyvHoldfast(client, {
    prefix: "a/",
    ttlMs: 60_000,
    writeBehind,
    confirmInvalidations,
  });
  const answer = async (result) => {
    const frame = await node.frames.take();
    frame.answer([result]);
    return frame.operations[0];
  };
  return { node, store, answer, manager: createCache({ stores: [new Keyv({ store, ...keyv })] }) };
}

for (const [keyv, prefix] of [
  [{}, "a/"],
  [{ namespace: undefined }, "a/"],
  [{ namespace: "n" }, "a/n:"],
  [{ namespace: "n", useKeyPrefix: false }, "a/n:"],
]) {
  test(`wrap and Keyv share keys and plain JSON, with the options [${Object.entries(keyv)}]`, async (context) => {
    const { node, store, manager, answer } = await startStore(context, { keyv });
    const row = [":)", ":base64:", Buffer.from("b"), null];
    const [, { key, put }] = await Promise.all([manager.set("1", row, 60_000), answer({ revision: 1 })]);
    assert.deepEqual([`${key}`, put.cached, put.ttlMs], [`${prefix}1`, true, 60_000]);
    assert.equal(JSON.stringify(JSON.parse(put.value)), '[":)",":base64:",":base64:Yg==",null]');
    for (const read of [() => manager.get("1"), () => store.wrap(1, assert.fail)]) {
      const [found, get] = await Promise.all([read(), answer({ revision: 1, value: put.value })]);
      assert.deepEqual([found, get.key], [row, key]);
    }

    const requests = {};
    node.calls.serve(({ method, request, respond }) => {
      requests[method] = request;
      respond(null, { state: "STATE_LOAD", ticket: "t" });
    });
    await Promise.all([store.wrap(1, () => row), answer({})]);
    assert.deepEqual([requests.Fill.value, requests.Fill.ticket], [put.value, "t"]);
    await Promise.all([manager.clear(), answer({})]);
    assert.equal(`${requests.Scan.scan.range.prefix}`, prefix);
  });
}

test("namespaces that store a key in the same place neither read nor clear each other's values", async (context) => {
  const { client, stored } = await startWithKeys(context);
  const [plain, named] = [undefined, "user"].map(
    (namespace) => new Keyv({ store: new KeyvHoldfast(client, { prefix: "a/", ttlMs: 60_000 }), namespace }),
  );

  await named.set("17", 2 ** 60);
  await plain.set("other", 1);
  assert.equal(await plain.get("user:17"), undefined);
  await plain.clear();

  assert.deepEqual([[...stored.keys()], await named.get("17")], [["a/user:17"], 2 ** 60]);
});

test("under Keyv 6, a key may begin with its namespace", async (context) => {
  const { store, answer } = await startStore(context, { keyv: { namespace: "user" } });
  void store.capabilities; // as Keyv 6 does
  const [, { key }] = await Promise.all([store.get("user:17"), answer({})]);
  assert.equal(`${key}`, "a/user:user:17");
});

test("a set that the client or the node refuses deletes the old value", async (context) => {
  const { manager, answer } = await startStore(context);
  const tooLarge = manager.set("1", "x".repeat(2 ** 20));
  assert.ok((await answer({})).delete);
  await tooLarge;
  const refused = manager.set("1", "x");
  await answer(failed("OUT_OF_SPACE"));
  assert.equal((await answer({})).delete.removes, false);
  await refused;
});

test("while a set in doubt may still arrive, its key is bypassed and deleted again", async (context) => {
  const { node, manager, answer } = await startStore(context, { timeoutMs: 5000 }); // `close` waits this long
  await Promise.all([manager.set("1", "late"), answer(failed("INTERNAL", "UNKNOWN"))]);
  assert.ok((await answer({})).delete);
  assert.ok((await answer({})).delete);
  node.frames.serve((frame) => frame.answer([{ revision: 1, value: Buffer.from('"late"') }]));
  assert.equal(await manager.get("1"), undefined);
});

test("during an outage no call fails, if deletes need no confirmation", async (context) => {
  const { store } = await startStore(context, { timeoutMs: 500, outageTimeoutMs: 50, confirmInvalidations: false });
  const calls = [
    store.get("1"),
    store.set("2", '{"value":1}'),
    store.delete("3"),
    store.clear(),
    store.wrap(4, () => 4),
  ];
  assert.deepEqual(await Promise.all(calls), [undefined, false, false, undefined, 4]);
});

async function startKeyv(context, { keyv, ...options } = {}) {
  const started = await startWithKeys(context, options);
  const store = new KeyvHoldfast(started.client, { prefix: "a/", ttlMs: 60_000 });
  return { ...started, store, keyv: new Keyv({ store, throwOnErrors: true, ...keyv }) };
}

test("a delete that is not confirmed fails, and no message has its key", async (context) => {
  const { keyv, stored, logs } = await startKeyv(context, { timeoutMs: 300, outageTimeoutMs: 50 });
  const manager = createCache({ stores: [keyv] });
  stored.held = [];
  const outcomes = await Promise.allSettled([manager.del("SECRET"), keyv.deleteMany(["SECRET"]), manager.clear()]);
  for (const { reason } of outcomes) assert.equal(reason?.name, "InvalidationPendingError");
  assert.match(logs.items.join(), /not confirmed/);
  assert.doesNotMatch(inspect([outcomes, logs.items]), /SECRET/);
});

test("a delete waits for the end of a short outage", async (context) => {
  const { client, keyv, stored, logs } = await startKeyv(context, { outageTimeoutMs: 50 });
  await keyv.delete("1");
  stored.write("a/1", Buffer.from("1"));
  stored.held = [];
  const deleted = Promise.all([keyv.delete("1"), client.cache({ prefix: "a/", ttlMs: 60_000 }).invalidate(2)]);
  while (!(await logs.take()).includes("has not answered"));
  stored.release();
  assert.deepEqual([await deleted, stored.size], [[true, undefined], 0]);
});

test("a TTL may be text, and 0 or none means no expiry except for a loaded value", async (context) => {
  const { keyv, store, stored } = await startKeyv(context);
  await createCache({ stores: [keyv] }).wrap("loaded", () => 1);
  await keyv.get("zero");
  for (const [key, ttl] of Object.entries({ zero: 0, none: undefined, text: "5000", part: 99.5 })) {
    await keyv.set(key, 1, ttl);
  }
  await store.wrap("wrapped", () => 1, 0);
  const longest = 315_360_000_000;
  const ttls = Array.from(stored.values(), ({ ttlMs }) => ttlMs);
  assert.deepEqual(ttls, [60_000, longest, longest, 5000, 100, longest]);
  assert.deepEqual(await keyv.getRaw("zero"), { value: 1 });
  await assert.rejects(keyv.set("words", 1, "1 hour"), { field: "ttl" });
});

for (const options of [{}, { namespace: "n" }, { namespace: "n", useKeyPrefix: false }]) {
  test(`the iterator yields only Keyv's own values, with the options [${Object.entries(options)}]`, async (context) => {
    const { client, keyv, store } = await startKeyv(context, { keyv: options });
    await new Keyv({ store: new KeyvHoldfast(client, { prefix: "a/" }), namespace: "other" }).set("1", "foreign");
    await Promise.all([keyv.get("missed"), store.wrap("absent", () => null)]);
    const entries = Object.entries({ 1: { a: Buffer.of(1) }, "é:2": ":)" });
    for (const [key, value] of entries) await keyv.set(key, value);
    const listed = [];
    for await (const entry of keyv.iterator()) listed.push(entry);
    assert.deepEqual(listed, entries);
  });
}

test("under write-behind, a miss is reported only if the row is current", async (context) => {
  const { node, store, answer } = await startStore(context, { writeBehind: true });
  node.calls.serve(({ respond }) => respond(refusedStatus("READ_ONLY")));
  await Promise.all([assert.rejects(store.get("1"), { reason: "READ_ONLY" }), answer({})]);
});

test("under Keyv 6, a second namespace cannot take the store over", async (context) => {
  const { store } = await startStore(context, { keyv: { namespace: "tokens" } });
  void [store.capabilities, store.capabilities];
  assert.throws(() => Object.assign(store, { namespace: "nonces" }), { field: "namespace" });
});

test("what another serializer has written comes back as it is", async (context) => {
  const { store, answer } = await startStore(context);
  for (const text of ['{"value":9223372036854775807}', '{"value":":)"}', "compressed"]) {
    const [, { put }] = await Promise.all([store.set("keyv:1", text), answer({ revision: 1 })]);
    const [found] = await Promise.all([store.get("keyv:1"), answer({ revision: 1, value: put.value })]);
    assert.equal(found, text);
  }
});

test("without Keyv's prefix, a key that begins with the namespace is another key", async (context) => {
  const { manager, answer } = await startStore(context, { keyv: { namespace: "user", useKeyPrefix: false } });
  const [, { put }] = await Promise.all([manager.set("17", "A"), answer({ revision: 1 })]);
  const [found] = await Promise.all([manager.get("user:17"), answer({ revision: 1, value: put.value })]);
  assert.equal(found, undefined);
});
