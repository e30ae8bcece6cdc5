// The set of a load loses to an invalidation, and a program's own set never does.
const assert = require("node:assert/strict");
const { test } = require("node:test");
const { createCache } = require("cache-manager");
const { KeyvHoldfast } = require("holdfast-client/keyv");
const { Keyv: Keyv5 } = require("keyv");
const { Keyv: Keyv6 } = require("keyv6");
const { intercept } = require("./cache.interceptor");
const { startWithKeys } = require("./fake-keys");

async function startTwo(context, Keyv = Keyv5) {
  const { client, other, ...rest } = await startWithKeys(context);
  const [here, there] = [client, other].map(
    (each) => new Keyv({ store: new KeyvHoldfast(each, { prefix: "a/", ttlMs: 60_000 }) }),
  );
  return { ...rest, here, there, manager: createCache({ stores: [here] }) };
}

/** Starts a wrap in a manager of its own, and returns a function that ends its load. */
function startLoad(keyv) {
  return new Promise((onLoading) => {
    const wrapped = createCache({ stores: [keyv] }).wrap("1", () => {
      return new Promise((resolve) => {
        onLoading((value) => {
          resolve(value);
          return wrapped;
        });
      });
    });
  });
}

function nextRefresh(manager) {
  return new Promise((resolve) => manager.on("refresh", resolve));
}

const CHANGES = {
  "a delete": ({ manager }) => manager.del("1"),
  "a set": ({ manager }) => manager.set("1", "new"),
  "another process's delete": ({ there }) => there.delete("1"),
  "another process's clear": ({ there }) => there.clear(),
  "another process's set": ({ there }) => there.set("1", "new"),
};

for (const [version, Keyv] of Object.entries({ 5: Keyv5, 6: Keyv6 })) {
  for (const [name, change] of Object.entries(CHANGES)) testChange(name, change, version, Keyv);
}

function testChange(name, change, version, Keyv) {
  const left = name.endsWith("set") ? "new" : undefined;

  test(`${name} wins over a wrap, an interceptor and a refresh, under Keyv ${version}`, async (context) => {
    const started = await startTwo(context, Keyv);
    const { manager, there } = started;
    const load = async () => {
      await change(started);
      return "old";
    };
    assert.equal(await manager.wrap("1", load), "old");
    assert.equal(await there.get("1"), left);

    await there.delete("1");
    assert.equal(await intercept(manager, "1", load), "old");
    assert.equal(await there.get("1"), left);

    await there.set("1", "old", 4000);
    const refreshed = nextRefresh(manager);
    await manager.wrap("1", load, 60_000, 5000);
    await refreshed;
    assert.equal(await there.get("1"), left);
  });

  test(`a program's set is stored after a miss and ${name}, under Keyv ${version}`, async (context) => {
    const started = await startTwo(context, Keyv);
    const { here, there, manager } = started;
    for (const caller of [here, manager]) {
      await there.delete("1");
      assert.equal(await caller.get("1"), undefined);
      await change(started);
      await caller.set("1", "mine");
      assert.equal(await there.get("1"), "mine");
    }
  });
}

test("without a change, an interceptor, a wrap and its refresh store their values", async (context) => {
  const { manager, there } = await startTwo(context);
  await intercept(manager, "2", () => "page");
  assert.equal(await there.get("2"), "page");
  await manager.wrap("1", () => "first", 4000);
  assert.equal(await there.get("1"), "first");
  const refreshed = nextRefresh(manager);
  await manager.wrap("1", () => "second", 60_000, 5000);
  await refreshed;
  assert.equal(await there.get("1"), "second");
});

test("a loader's own get and set of another key are those of a program", async (context) => {
  const { manager, there } = await startTwo(context);
  await manager.wrap("1", async () => {
    await manager.get("2");
    await manager.del("2");
    return manager.set("2", "mine");
  });
  assert.equal(await there.get("2"), "mine");
});

for (const order of [
  ["old", "new"],
  ["new", "old"],
]) {
  test(`an old load does not use the marker of a later one, if they end as ${order}`, async (context) => {
    const { here, there } = await startTwo(context);
    const ends = { old: await startLoad(here) };
    await there.delete("1");
    ends.new = await startLoad(here);
    for (const value of order) {
      await ends[value](value);
      assert.notEqual(await there.get("1"), "old");
    }
  });
}

test("a load that has failed keeps out no program's set, and only one later load", async (context) => {
  const { manager } = await startTwo(context);
  await assert.rejects(manager.wrap("1", assert.fail));
  await manager.del("1");
  await manager.set("1", "mine");
  assert.equal(await manager.get("1"), "mine");
  await manager.del("1");
  for (const load of [() => "new", () => "new", assert.fail]) assert.equal(await manager.wrap("1", load), "new");
});

test("only a load leaves a marker, which is neither a value nor about to expire", async (context) => {
  const { here, there, stored } = await startTwo(context);
  assert.deepEqual([await here.has("1"), await here.get("1"), stored.size], [false, undefined, 0]);
  await startLoad(here);
  stored.get("a/1").ttlMs = 10;
  await startLoad(there);
  assert.equal(stored.get("a/1").ttlMs, 660_000);
  assert.equal(await here.delete("1"), false);
});
