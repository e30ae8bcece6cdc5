const assert = require("node:assert/strict");
const { execFile } = require("node:child_process");
const { once } = require("node:events");
const { createServer } = require("node:net");
const { test } = require("node:test");
const { promisify } = require("node:util");
const { connect } = require("..");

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
