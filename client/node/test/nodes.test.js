const assert = require("node:assert/strict");
const { execFile } = require("node:child_process");
const { once } = require("node:events");
const { createServer } = require("node:net");
const { test } = require("node:test");
const { promisify } = require("node:util");
const { connect } = require("..");
const { start } = require("./fake-node");

/** Accepts connections and says nothing, as the kernel of a frozen node does. */
async function silent(context) {
  const server = createServer((socket) => socket.on("error", () => {}).resume()).listen(0, "127.0.0.1");
  context.after(() => server.close());
  await once(server, "listening");
  return [server, `https://127.0.0.1:${server.address().port}`];
}

test("a frozen node does not keep the process alive", async (context) => {
  const [, endpoints] = await silent(context);
  const program = `require("..").connect({ endpoints: "${endpoints}", timeoutMs: 500 }).get("k").catch(console.log)`;
  const { stdout } = await promisify(execFile)(process.execPath, ["-e", program], { cwd: __dirname, timeout: 60_000 });
  assert.match(stdout, /no node answers/);
});

test("a connection to a frozen node is given up", { timeout: 60_000 }, async (context) => {
  const [server, endpoints] = await silent(context);
  const client = connect({ endpoints, timeoutMs: 60_000 });
  const call = assert.rejects(client.get("k"), { reason: "STOPPED" });
  const [socket] = await once(server, "connection");
  await new Promise((resolve) => socket.on("close", resolve));
  client.close();
  await call;
});

test("a signal ends a watch that has found no node yet", { timeout: 60_000 }, async (context) => {
  const [server, endpoints] = await silent(context);
  const client = connect({ endpoints, timeoutMs: 300_000 });
  context.after(() => client.close());
  const controller = new AbortController();
  server.on("connection", () => controller.abort());
  assert.ok((await client.watch({ key: "k" }, { signal: controller.signal }).next()).done);
});

test("an idle client with an open stream does not keep the process alive", async (context) => {
  const { node } = await start(context);
  const program = `require("..").connect({ endpoints: "${node.address}", timeoutMs: 60000 }).put("k", "v").then(console.log)`;
  const ended = promisify(execFile)(process.execPath, ["-e", program], { cwd: __dirname, timeout: 60_000 });
  (await node.frames.take()).answer();
  assert.match((await ended).stdout, /1n/);
});

test("a blocked event loop is not taken for a dead node", async (context) => {
  const { client, node } = await start(context);
  const call = client.put("k", "v");
  const frame = await node.frames.take();
  await once(frame.stream, "data"); // a ping, whose pong the client cannot read before the block
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1500);
  frame.answer();
  await Promise.race([call, node.frames.take()]);
  assert.equal(node.streams.length, 1);
});
