const assert = require("node:assert/strict");
const { test } = require("node:test");
const { grpc, start } = require("./fake-node");

const LOST = { code: grpc.status.UNAVAILABLE };

test("a retried update keeps its id, says that it is one, and stays before the next", async (context) => {
  const { client, node } = await start(context);
  const updates = [client.devices.update("d", { n: 1 }, { ifVersion: 0 }), client.devices.update("d", { n: 2 })];
  const first = await node.calls.take();
  first.respond(LOST);
  const retry = await node.calls.take();
  assert.deepEqual([first.request.firstAttempt, first.request.ifVersion], [true, 0]);
  assert.deepEqual([retry.request.firstAttempt, retry.request.requestId], [false, first.request.requestId]);
  assert.ok(retry.request.waitedMs > 0);
  retry.respond(null, { version: 1 });
  const second = await node.calls.take();
  assert.equal(second.request.desired, '{"n":2}');
  second.respond(null, { version: 2 });
  const versions = (await Promise.all(updates)).map(({ version }) => version);
  assert.deepEqual(versions, [1, 2]);
});

test("a delete names the document that it has read, and counts a lost attempt", async (context) => {
  const { client, node } = await start(context);
  const deleted = client.devices.delete("d");
  (await node.calls.take()).respond(null, { document: { createdMs: 42 } });
  (await node.calls.take()).respond(LOST);
  const { method, request, respond } = await node.calls.take();
  assert.deepEqual([method, request.createdMs], ["Delete", 42]);
  respond(null, { deleted: false });
  assert.equal(await deleted, true);
});

test("a watch leaves a frozen node, and resumes at its point without a repeated event", async (context) => {
  const { client, node } = await start(context);
  const events = client.devices.watch("d");
  const responses = {
    "": [{ full: true, patch: '{"n":1}', point: "p1" }],
    p1: [{ point: "p1" }, { patch: '{"n":null}', point: "p2" }],
  };
  node.calls.serve(({ request, call }) => {
    for (const response of responses[request.since]) call.write(response);
  });
  assert.deepEqual((await events.next()).value, { kind: "FULL", patch: { n: 1 }, point: "p1", exists: true });
  const second = events.next();
  for (const stream of node.streams) stream.removeAllListeners("data"); // it answers no ping
  assert.deepEqual((await second).value, { kind: "PATCH", patch: { n: null }, point: "p2", exists: true });
});
