// A get that misses and the set that follows it, as in cache-manager's wrap and NestJS's interceptor.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { test } = require("node:test");
const { createCache } = require("cache-manager");
const { KeyvHoldfast } = require("holdfast-client/keyv");
const { Keyv } = require("keyv");
const { startWithKeys } = require("./fake-keys");

async function startTwo(context, options) {
  const { client, other, ...rest } = await startWithKeys(context);
  const [here, there] = [client, other].map(
    (each) => new Keyv({ store: new KeyvHoldfast(each, { prefix: "a/", ttlMs: 60_000, ...options }) }),
  );
  return { ...rest, here, there, manager: createCache({ stores: [here] }) };
}

for (const [name, invalidate] of Object.entries({
  "a delete": ({ here }) => here.delete("1"),
  "another process's delete": ({ there }) => there.delete("1"),
  "another process's clear": ({ there }) => there.clear(),
  "another process's set": ({ there }) => there.set("1", "new"),
})) {
  test(`${name} wins over cache-manager's wrap`, async (context) => {
    const started = await startTwo(context);
    const { manager } = started;
    assert.equal(await manager.wrap("1", () => invalidate(started).then(() => "old")), "old");
    assert.equal(await manager.wrap("1", () => "new"), "new");
    assert.equal(await manager.wrap("1", assert.fail), "new");
  });
}

test("a delete wins over the sets that follow mget, and only for its key", async (context) => {
  const { manager, there } = await startTwo(context);
  await manager.mget(["1", "2"]);
  await there.delete("1");
  await manager.mset(["1", "2"].map((key) => ({ key, value: "old" })));
  assert.deepEqual(await manager.mget(["1", "2"]), [undefined, "old"]);
});

for (const order of [
  ["old", "new"],
  ["new", "old"],
]) {
  test(`an old load does not use the marker of a later one, if they end as ${order}`, async (context) => {
    const { here, there } = await startTwo(context);
    await here.get("1");
    await there.delete("1");
    await here.get("1");
    for (const value of order) {
      await here.set("1", value);
      assert.notEqual(await there.get("1"), "old");
    }
  });
}

test("a load that never ends keeps a value out only until a second load confirms it", async (context) => {
  const { manager } = await startTwo(context);
  await assert.rejects(manager.wrap("1", assert.fail));
  await manager.del("1");
  for (const load of [() => "new", () => "new", assert.fail]) assert.equal(await manager.wrap("1", load), "new");
});

test("without an invalidation, every set is stored and the last one wins", async (context) => {
  const { here, there } = await startTwo(context);
  await Promise.all([here.get("1"), here.get("1"), here.get("1")]);
  assert.deepEqual(await Promise.all([here.set("1", "a"), here.set("1", "b")]), [true, true]);
  assert.equal(await there.get("1"), "b");
  assert.equal(await here.set("1", "c"), true);
  await there.delete("1");
  assert.equal(await here.set("1", "d"), true);
  assert.equal(await there.get("1"), "d");
});

test("two processes that load the same row both succeed, and an older row does not outlast a set", async (context) => {
  const { here, there, logs } = await startTwo(context);
  for (const [key, value, isStored, left] of [
    ["1", "row", true, "row"],
    ["2", "changed", false, undefined],
  ]) {
    await Promise.all([here.get(key), there.get(key)]);
    await there.set(key, "row");
    assert.deepEqual([await here.set(key, value), await there.get(key)], [isStored, left]);
  }
  assert.match(logs.items.join(), /a\/#[0-9a-f]{8} is not stored.*guardLoads/);
});

test("a marker is neither a value nor about to expire, and has leaves none", async (context) => {
  const { here, there, stored } = await startTwo(context);
  assert.deepEqual([await here.has("1"), stored.size], [false, 0]);
  await here.get("1");
  stored.get("a/1").ttlMs = 10;
  await there.get("1");
  assert.equal(stored.get("a/1").ttlMs, 60_000);
  assert.equal(await here.delete("1"), false);
});

test("a delete wins over a refresh in the background", async (context) => {
  const { manager, there } = await startTwo(context, { refreshThreshold: 5000 });
  await there.set("1", "old", 4000);
  const refreshed = once({ once: manager.on, on: manager.on, removeListener: manager.off }, "refresh");
  await manager.wrap("1", () => there.delete("1").then(() => "old"), 60_000, 5000);
  await refreshed;
  assert.equal(await there.get("1"), undefined);
});

test("without guardLoads, a miss writes nothing and every set is stored", async (context) => {
  const { here, stored } = await startTwo(context, { guardLoads: false });
  assert.deepEqual([await here.get("1"), stored.size], [undefined, 0]);
  await here.delete("1");
  assert.equal(await here.set("1", "code"), true);
});
