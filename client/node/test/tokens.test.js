// Read-your-writes: which token a SESSION read sends, and when it becomes linearizable.
const assert = require("node:assert/strict");
const { test } = require("node:test");
const { Positions } = require("../dist/session/positions");
const { definitions, seen, failed, start } = require("./fake-node");

const SESSION = { level: "SESSION" };
const token = (...entries) =>
  definitions["holdfast.v1.Token"].serialize({ clusterId: "test", incarnation: 7, entries });

/** Makes a SESSION read, and returns its level and the indexes in its token. */
async function sessionRead({ client, node }, key, answerFields = {}) {
  const call = client.get(key, SESSION);
  const frame = await node.frames.take();
  frame.answer(undefined, answerFields);
  await call;
  return [frame.operations[0].get?.level, frame.token?.entries.map(({ index }) => index)];
}

test("a read sends only the entries that cover its key, also those of failed conditions", async (context) => {
  const cluster = await start(context);
  const call = assert.rejects(cluster.client.put("a", "v", { ifAbsent: true }));
  (await cluster.node.frames.take()).answer([failed("CONDITION_FAILED")], { token: seen(5) });
  await call;
  assert.deepEqual(await sessionRead(cluster, "b"), ["LEVEL_SESSION", [5]]);
  assert.deepEqual(await sessionRead(cluster, "z"), ["LEVEL_SESSION", []]);
});

test("a false token costs one linearizable read", async (context) => {
  const cluster = await start(context);
  cluster.client.importToken(token(seen(1e9)));
  const call = cluster.client.get("a", SESSION);
  (await cluster.node.frames.take()).answer([failed("LAGGING")]);
  const retry = await cluster.node.frames.take();
  assert.equal(retry.token, null);
  retry.answer(undefined, { token: seen(6), level: "LEVEL_LINEARIZABLE" });
  await call;
  assert.deepEqual(await sessionRead(cluster, "a"), ["LEVEL_SESSION", [6]]);
});

test("a token that is imported while a linearizable read is under way stays", async (context) => {
  const cluster = await start(context);
  const call = cluster.client.get("a");
  const frame = await cluster.node.frames.take();
  cluster.client.importToken(token(seen(9)));
  frame.answer(undefined, { token: seen(6), level: "LEVEL_LINEARIZABLE" });
  await call;
  assert.deepEqual(await sessionRead(cluster, "a"), ["LEVEL_SESSION", [9]]);
});

for (const [title, watchToken, expected] of [
  ["with its token", { entries: [seen(8)] }, ["LEVEL_SESSION", [8]]],
  ["linearizable if it has no token", null, ["LEVEL_UNSPECIFIED", undefined]],
]) {
  test(`a read after an event of a watch is ${title}`, async (context) => {
    const cluster = await start(context);
    const event = cluster.client.watch({ prefix: "a" }).next();
    const events = [{ kind: "KIND_PUT", key: Buffer.from("a") }];
    cluster.node.calls.serve(({ call }) => call.write({ events, token: watchToken }));
    await event;
    assert.deepEqual(await sessionRead(cluster, "a"), expected);
  });
}

test("positions keep the latest entry of each range, in whatever order they come", () => {
  let seed = 1;
  const random = (limit) => {
    seed = (seed * 48271) % 2147483647;
    return seed % limit;
  };
  const positions = new Positions();
  const expected = new Array(16).fill(0);
  const at = String.fromCharCode;
  for (let step = 0; step < 2000; step++) {
    const low = random(15);
    const high = low + 1 + random(15 - low);
    const entry = { start: at(low), end: at(high), group: 1 + random(3), index: random(9) };
    const isRemoval = random(4) === 0;
    if (isRemoval) positions.remove(entry);
    else positions.raise(entry);
    for (let place = low; place < high; place++) {
      expected[place] = isRemoval ? 0 : Math.max(expected[place], 10 * entry.group + entry.index);
    }
    const found = expected.map((_, place) => positions.overlapping({ start: at(place), end: at(place + 1) }));
    const sums = found.map((entries) => entries.reduce((sum, { group, index }) => sum + 10 * group + index, 0));
    assert.deepEqual(sums, expected);
  }
});
