// Calls on many keys, and the memory of waiting calls.
const assert = require("node:assert/strict");
const { execFile } = require("node:child_process");
const { test } = require("node:test");
const { promisify } = require("node:util");
const { failed, start } = require("./fake-node");

/** One more than a window. */
const KEYS = Array.from({ length: 1001 }, (_, at) => `k${at}`);
const LAST = KEYS.at(-1);
const entries = (value) => KEYS.map((key) => [key, value]);
const ok = { revision: 1 };

/** Answers each operation with `resultOf(key)`. Returns those on one key as they arrive: "get", or the value. */
function record(node, recordedKey, resultOf = () => ok) {
  const arrived = [];
  node.frames.serve((frame) => {
    for (const { key, put } of frame.operations) if (`${key}` === recordedKey) arrived.push(`${put?.value ?? "get"}`);
    frame.answer(frame.keys.map(resultOf));
  });
  return arrived;
}

test("the last key of a batch keeps its place among calls and other batches", async (context) => {
  const { client, node } = await start(context);
  const arrived = record(node, LAST);
  await Promise.all([
    client.putMany(entries("1")),
    client.getMany(KEYS),
    client.put(LAST, "2"),
    client.putMany(entries("3")),
    client.putMany([[LAST, "4"]]),
    client.get(LAST),
  ]);
  assert.deepEqual(arrived, ["1", "get", "2", "3", "4", "get"]);
});

test("a failed putMany is unknown if a later call has sent one of its keys ahead", async (context) => {
  const { client, node } = await start(context);
  record(node, LAST, (key) => (key === LAST ? ok : failed("OUT_OF_SPACE")));
  await Promise.all([assert.rejects(client.putMany(entries("1")), { outcome: "UNKNOWN" }), client.get(LAST)]);
});

test("what a refused putMany has not sent is never sent", async (context) => {
  const { client, node } = await start(context);
  const arrived = record(node, LAST, (key) => (key.startsWith("k") && key !== LAST ? failed("OUT_OF_SPACE") : ok));
  const others = Array.from({ length: 5000 }, (_, at) => `other${at}`);
  const refused = assert.rejects(client.putMany(entries("1")), { outcome: "REFUSED", message: /entry 0/ });
  await Promise.all([refused, client.getMany([...others, LAST])]);
  assert.deepEqual(arrived, ["get"]);
});

test("getMany reads a key again that has run out of time, but not behind a later write", async (context) => {
  const { client, node } = await start(context);
  const results = [failed("BUSY", "REFUSED", { retryAfterMs: 100_000 }), ok];
  const arrived = record(node, "a", (key) => (key === "a" && results.shift()) || ok);
  await client.getMany(["a", "b"]);
  results.push(failed("BUSY", "REFUSED", { retryAfterMs: 100_000 }));
  await Promise.all([assert.rejects(client.getMany(["a", "b"]), { reason: "BUSY" }), client.put("a", "1")]);
  assert.deepEqual(arrived, ["get", "get", "get", "1"]);
});

/** Runs the statements with a heap of which a quarter is below 32 MiB, and returns what they print. */
async function withSmallHeap(context, statements) {
  const { node } = await start(context);
  node.frames.serve((frame) => frame.answer());
  const program = `
    const client = require("..").connect({ endpoints: "${node.address}", namespace: "shop", timeoutMs: 120000 });
    const value = Buffer.alloc(2 ** 20);
    const many = (count, make) => Array.from({ length: count }, (_, at) => make("k" + at));
    const outcome = (call) => call.then(() => "stored", ({ reason, outcome }) => reason + " " + outcome);
    (async () => { ${statements} })();`;
  const words = ["--expose-gc", "--max-old-space-size=64", "--max-semi-space-size=1", "-e", program];
  return (await promisify(execFile)(process.execPath, words, { cwd: __dirname })).stdout;
}

test("a flood of large puts is refused until the earlier ones have ended", async (context) => {
  const printed = await withSmallHeap(
    context,
    `const outcomes = await Promise.all(many(32, (key) => outcome(client.put(key, value))));
     console.log(outcomes[0], outcomes[31], await outcome(client.put("k", value)));`,
  );
  assert.equal(printed, "stored BUSY REFUSED stored\n");
});

test("a putMany of any size works, and only a second one beyond the limit is refused meanwhile", async (context) => {
  const printed = await withSmallHeap(
    context,
    `const large = (count) => outcome(client.putMany(many(count, (key) => [key, value])));
     const outcomes = await Promise.all([large(32), large(32), large(3), outcome(client.put("k", value))]);
     console.log(...outcomes, await large(20));`,
  );
  assert.equal(printed, "stored BUSY REFUSED stored stored stored\n");
});

for (const call of ["client.put(key, value)", "client.putMany([[key, value]])"]) {
  test(`a loop of ${call} does not hold the bytes of refused calls`, async (context) => {
    const printed = await withSmallHeap(
      context,
      `many(100, (key) => outcome(${call}));
       gc();
       gc(); // it waits until the first has freed the buffers
       console.log(process.memoryUsage().arrayBuffers / 2 ** 20);
       client.close();`,
    );
    assert.ok(Number.parseFloat(printed) < 50, printed);
  });
}
