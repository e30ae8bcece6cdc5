// Frames, order and retries, against a node whose every answer the test decides.
const assert = require("node:assert/strict");
const { test } = require("node:test");
const { Backpressure } = require("../dist/pipeline/backpressure");
const { failed, refusedStatus, start } = require("./fake-node");

const values = (frame) => frame.operations.map(({ put }) => `${put.value}`);
const ok = { revision: 1 };

test("the calls of one tick share a frame, and a changed buffer changes nothing", async (context) => {
  const { client, node } = await start(context);
  const buffer = Buffer.from("a");
  const calls = [client.put(buffer, buffer), client.put("b", "2"), client.get("z")];
  buffer.fill("x");
  const frame = await node.frames.take();
  assert.deepEqual(frame.keys, ["a", "b", "z"]);
  assert.equal(`${frame.operations[0].put.value}`, "a");
  assert.equal(frame.forward, false);
  frame.answer([{ revision: 5 }, { revision: "18446744073709551615" }, {}]);
  assert.deepEqual(await Promise.all(calls), [5n, 2n ** 64n - 1n, undefined]);
});

test("reads and writes of a key take turns in the order of the program", async (context) => {
  const { client, node } = await start(context);
  const calls = [client.put("k", "1"), client.put("k", "2"), client.get("k"), client.delete("k"), client.get("k")];
  for (const expected of [["put", "put"], ["get"], ["delete"], ["get"]]) {
    const frame = await node.frames.take();
    const kinds = frame.operations.map((operation) => ["put", "get", "delete"].find((kind) => operation[kind]));
    assert.deepEqual(kinds, expected);
    frame.answer();
  }
  await Promise.all(calls);
});

test("only plain puts share a frame, or plain increments, because a shard records no failure", async (context) => {
  const { client, node } = await start(context);
  const calls = [
    client.put("k", "1", { ifAbsent: true }),
    client.delete("k"),
    client.put("k", "2"),
    client.put("k", "3", { ttlMs: 1000 }),
    client.put("k", "4", { ifRevision: 0 }),
    client.increment("k"),
    client.increment("k", { by: 2 }),
    client.increment("k", { maximum: 0 }),
    client.increment("k"),
  ];
  for (const expected of [1, 1, 2, 1, 2, 1, 1]) {
    const frame = await node.frames.take();
    assert.equal(frame.operations.length, expected);
    frame.answer();
  }
  await Promise.all(calls);
});

test("a transaction takes its turn at all its keys", async (context) => {
  const { client, node } = await start(context);
  const steps = ["a", "b"].map((key) => ({ op: "delete", key }));
  const calls = [client.put("b", "1"), client.txn([], steps), client.put("a", "2")];
  for (const expected of [["b"], [""], ["a"]]) {
    const frame = await node.frames.take();
    assert.deepEqual(frame.keys, expected);
    frame.answer();
  }
  await Promise.all(calls);
});

test("writes whose answer is lost are sent again unchanged, before later ones", async (context) => {
  const { client, node } = await start(context);
  const calls = [client.put("k", "1"), client.put("k", "2")];
  const first = await node.frames.take();
  calls.push(client.put("k", "3"));
  first.lose();
  const second = await node.frames.take();
  assert.deepEqual(second.operations, first.operations);
  assert.equal(second.answeredBelow, first.operations[0].sequence);
  assert.equal(second.forward, true);
  second.answer();
  const third = await node.frames.take();
  assert.equal(third.answeredBelow, third.operations[0].sequence);
  third.answer();
  await Promise.all(calls);
});

test("a write that a later one has overtaken fails instead of being retried", async (context) => {
  const { client, node } = await start(context);
  const overtaken = assert.rejects(client.put("k", "1"), { reason: "BUSY", outcome: "REFUSED" });
  const others = [client.put("k", "2"), client.put("k", "3")];
  (await node.frames.take()).answer([failed("BUSY"), ok, failed("BUSY")]);
  const retry = await node.frames.take();
  assert.deepEqual(values(retry), ["3"]);
  retry.answer();
  await Promise.all([overtaken, ...others]);
});

test("writes that a retry has applied out of order do not both succeed", async (context) => {
  const { client, node } = await start(context);
  const first = client.put("k", "1");
  const second = assert.rejects(client.put("k", "2"), { outcome: "UNKNOWN", message: /another order/ });
  (await node.frames.take()).lose();
  (await node.frames.take()).answer([{ revision: 8 }, { revision: 7 }]);
  await Promise.all([first, second]);
});

test("a write that a forwarding node has left in doubt gets no new time", async (context) => {
  const { client, node } = await start(context);
  const call = assert.rejects(client.increment("k"), { reason: "TOO_LATE", outcome: "UNKNOWN" });
  (await node.frames.take()).answer([failed("NOT_LEADER")]);
  const error = { ...failed("TOO_LATE").error, outcome: "OUTCOME_UNKNOWN" };
  (await node.frames.take()).answer([{ error }], { stampMs: Date.now() + 3_600_000 });
  await Promise.race([call, node.frames.take().then(() => assert.fail("it was sent again"))]);
});

test("a refusal after a lost attempt is unknown", async (context) => {
  const { client, node } = await start(context);
  const call = assert.rejects(client.put("k", "v"), { reason: "OUT_OF_SPACE", outcome: "UNKNOWN" });
  (await node.frames.take()).lose();
  (await node.frames.take()).answer([failed("OUT_OF_SPACE")]);
  await call;
});

test("a cancelled write is unknown only if it was sent, and frees its key", async (context) => {
  const { client, node } = await start(context);
  const controller = new AbortController();
  const { signal } = controller;
  const sent = assert.rejects(client.put("k", "1", { signal }), { reason: "STOPPED", outcome: "UNKNOWN" });
  await node.frames.take();
  const waiting = assert.rejects(client.put("k", "2", { signal }), { reason: "STOPPED", outcome: "REFUSED" });
  const next = client.put("k", "3");
  controller.abort();
  const frame = await node.frames.take();
  assert.deepEqual(values(frame), ["3"]);
  frame.answer();
  await Promise.all([sent, waiting, next]);
});

test("a call that has waited for its key until its deadline is refused", async (context) => {
  const { client, node } = await start(context);
  const first = client.put("k", "1");
  const frame = await node.frames.take();
  await assert.rejects(client.put("k", "2", { timeoutMs: 1 }), {
    reason: "DEADLINE",
    outcome: "REFUSED",
    message: /earlier calls, or the event loop/,
  });
  frame.answer();
  await first;
});

test("closing refuses what waits, and lets what was sent end", async (context) => {
  const { client, node } = await start(context);
  const sent = client.put("k", "1");
  const frame = await node.frames.take();
  const waiting = client.put("k", "2");
  client.close();
  await assert.rejects(waiting, { reason: "STOPPED", outcome: "REFUSED" });
  frame.answer();
  assert.equal(await sent, 1n);
});

test("a stuck shard does not fill the window of its node", async (context) => {
  const { client, node } = await start(context);
  node.welcome.framesInFlightMax = 5;
  for (const key of ["a", "b"]) {
    client.put(key, "stuck").catch(() => {});
    await node.frames.take();
  }
  client.put("c", "stuck").catch(() => {});
  const healthy = client.put("z", "v");
  const frame = await node.frames.take();
  assert.deepEqual(frame.keys, ["z"]);
  frame.answer();
  await healthy;
});

test("a frozen leader is given up, and a node from the map forwards the write", async (context) => {
  const { client, nodes } = await start(context, { count: 2 });
  const call = client.put("k", "v");
  const first = await nodes[0].frames.take();
  nodes[0].isFrozen = true;
  const second = await nodes[1].frames.take();
  assert.deepEqual([second.forward, second.operations], [true, first.operations]);
  second.answer();
  await call;
});

test("a node that says goodbye still answers what it has", async (context) => {
  const { client, node } = await start(context);
  const call = client.put("k", "v");
  const frame = await node.frames.take();
  frame.stream.write({ goodbye: true });
  frame.answer([{ revision: 9 }]);
  assert.equal(await call, 9n);
});

test("a write in doubt is not retried in a cluster that was created again", async (context) => {
  const { client, node } = await start(context);
  const call = assert.rejects(client.increment("k"), { outcome: "UNKNOWN", message: /created again/ });
  const frame = await node.frames.take();
  node.welcome.incarnation++;
  frame.lose();
  await call;
});

test("a scan does not continue in a cluster that was created again", async (context) => {
  const { client, node } = await start(context);
  const page = { items: [{ key: Buffer.from("k1") }], next: Buffer.from("k2") };
  node.calls.serve(({ respond }) => respond(null, { page }));
  const items = client.scan("k");
  await items.next();
  const inDoubt = assert.rejects(client.increment("k"), { message: /created again/ });
  const frame = await node.frames.take();
  node.welcome.incarnation++;
  frame.lose();
  await inDoubt;
  await assert.rejects(items.next(), { reason: "STOPPED", message: /was replaced/ });
  await client.scan("k").next();
});

test("a write that is too late by a wrong clock is sent again with the node's time", async (context) => {
  const { client, node } = await start(context);
  const call = client.put("k", "v");
  const stampMs = Date.now() + 3_600_000;
  (await node.frames.take()).answer([failed("TOO_LATE")], { stampMs });
  const retry = await node.frames.take();
  assert.ok(retry.operations[0].notAfterMs > stampMs);
  retry.answer();
  await call;
});

/** Returns `call`, a unary write that came too late, and `next`, the attempt after that. */
async function lateUnaryWrite(context, field) {
  const { client, node } = await start(context);
  const call = client.deletePrefix("k");
  (await node.calls.take()).respond(refusedStatus("TOO_LATE", "UNKNOWN", { field }));
  (await node.calls.take()).respond(null, { stampMs: Date.now() + 3_600_000 });
  return { call, next: node.calls.take() };
}

test("a late unary write gets a new identity if the node rules out an effect", async (context) => {
  const { call, next } = await lateUnaryWrite(context, "request_id.not_after_ms");
  const retry = await Promise.race([next, call]);
  retry.respond(null, { deleted: 1 });
  assert.equal((await call).count, 1);
});

test("a late unary write that may have had an effect is not sent again", async (context) => {
  const { call, next } = await lateUnaryWrite(context, "");
  const failure = assert.rejects(call, { reason: "TOO_LATE", outcome: "UNKNOWN" });
  await Promise.race([failure, next.then(() => assert.fail("it was sent again"))]);
});

test("a failed condition has the key's revision, also as JSON", async (context) => {
  const { client, node } = await start(context);
  const call = client.put("k", "v", { ifAbsent: true }).catch((error) => error);
  (await node.frames.take()).answer([{ ...failed("CONDITION_FAILED"), revision: 12 }]);
  const error = await call;
  assert.equal(error.revision, 12n);
  assert.equal(JSON.parse(JSON.stringify(error)).revision, "12");
});

test("the queue of a busy key counts only against that key", async (context) => {
  const { client, node } = await start(context);
  context.mock.method(Backpressure.prototype, "admits", (waiting) => waiting < 100);
  const increment = () => client.increment("busy", { maximum: 1 });
  for (let count = 0; count < 100; count++) increment().catch(() => {});
  await assert.rejects(increment(), { reason: "BUSY" });
  node.frames.serve((frame) => frame.answer());
  assert.ok(await client.get("other"));
});
