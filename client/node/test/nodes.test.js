const assert = require("node:assert/strict");
const { execFile } = require("node:child_process");
const { once } = require("node:events");
const http2 = require("node:http2");
const { createServer } = require("node:net");
const { test } = require("node:test");
const { promisify } = require("node:util");
const { connect } = require("..");
const { StubChannel } = require("../dist/channel");
const { Cluster } = require("../dist/cluster");
const { Connection } = require("../dist/network/connection");
const { Link } = require("../dist/network/link");
const { Liveness } = require("../dist/network/liveness");
const { Attempts } = require("../dist/pipeline/attempts");
const { LEVEL_MIN, refusalOfLevel } = require("../dist/floor");
const { readSettings } = require("../dist/settings");
const { Watch } = require("../dist/watching");
const { failed, grpc, refusedStatus, services, start } = require("./fake-node");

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
  node.frames.serve((frame) => frame.answer());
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

test("fake timers do not stop a client", async (context) => {
  const { node } = await start(context);
  const program = `
    const client = require("..").connect({ endpoints: "${node.address}", timeoutMs: 60000 });
    require("node:test").mock.timers.enable();
    client.put("k", "v").then(console.log);`;
  const ended = promisify(execFile)(process.execPath, ["-e", program], { cwd: __dirname, timeout: 60_000 });
  node.frames.serve((frame) => frame.answer());
  assert.match((await ended).stdout, /1n/);
});

/** Makes the connections that exist look so much older. */
function advanceClock(context, ms) {
  const now = performance.now.bind(performance);
  context.mock.method(performance, "now", () => now() + ms);
}

for (const isBalanced of [true, false]) {
  const title = `after NO_QUORUM, a call ${isBalanced ? "leaves a load balancer's" : "keeps a node's own"} connection`;
  test(title, async (context) => {
    const { client, node } = await start(context, { isBalanced });
    client.put("k", "v").catch(() => {});
    const frame = await node.frames.take();
    advanceClock(context, 2000);
    frame.answer([failed("NO_QUORUM")]);
    await node.frames.take();
    assert.equal(node.streams.length, isBalanced ? 2 : 1);
  });
}

test("after NO_QUORUM, a watch leaves a load balancer's connection", async (context) => {
  const { client, node } = await start(context, { isBalanced: true });
  void client.devices.watch("d").next();
  const first = (await node.calls.take()).call;
  const peer = first.getPeer();
  advanceClock(context, 2000);
  first.emit("error", refusedStatus("NO_QUORUM"));
  assert.notEqual((await node.calls.take()).call.getPeer(), peer);
});

const TLS_ALERT = Buffer.from("15030300020246", "hex");
const HTTP2_SETTINGS = Buffer.from("000000040000000000", "hex");

for (const [tls, answer, message] of [
  [false, "", /requires TLS/],
  [false, TLS_ALERT, /requires TLS/],
  [false, Buffer.concat([TLS_ALERT, TLS_ALERT]), /requires TLS/],
  [true, "", /without TLS/],
  [true, HTTP2_SETTINGS, /without TLS/],
]) {
  test(`with tls: ${tls}, a refusal of ${answer.length} bytes names the mistake`, async (context) => {
    const [server, address] = await silent(context);
    server.on("connection", (socket) => socket.once("data", () => socket.end(answer)));
    const client = connect({ endpoints: address.replace("https://", ""), tls, timeoutMs: 60_000 });
    context.after(() => client.close());
    client.get("k").catch(() => {});
    await once(server, "connection");
    await once(server, "connection"); // so the first one has failed
    await assert.rejects(client.get("k", { timeoutMs: 1 }), { reason: "DEADLINE", message });
  });
}

test("a node that is taking a large frame is given up only when it stops", async (context) => {
  const server = http2.createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const target = { host: "127.0.0.1", ip: "127.0.0.1", port: server.address().port };
  const listener = { onEnded() {}, isClientIdle: () => false };
  const link = new Link(target, readSettings([{ tls: false }]), Buffer.alloc(16), new Liveness(), listener);
  link.state = "ready";
  link.liveness.connected(1);
  link.sendFrame(Buffer.alloc(2 ** 22));
  const [stream] = await once(server, "stream");
  stream.on("error", () => {});
  context.after(() => {
    stream.session?.destroy();
    server.close();
  });
  for (let step = 0; step < 3; step++) {
    // More than the window and the buffer hold, so the client has heard from the node.
    for (let taken = 0; taken < 2 ** 19;) {
      const chunk = stream.read();
      if (chunk) taken += chunk.length;
      else await once(stream, "readable");
    }
    link.check(1000);
    assert.equal(link.state, "ready");
  }
  link.check(1000);
  assert.equal(link.state, "ended");
});

test("a watch takes the response that has arrived while the event loop was blocked", async () => {
  const { port1, port2 } = new MessageChannel(); // it is read when sockets are
  const link = {
    call(_path, _request, { onMessage }) {
      port1.once("message", onMessage);
      setImmediate(() => {
        port2.postMessage("response");
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2100);
      });
      return { pause() {}, resume() {}, cancel: () => port1.close() };
    },
  };
  const nodes = { rejectionSince() {}, pick: () => link, blame: () => assert.fail("the node was given up") };
  const subject = { request() {}, decode: (message) => message, standing: () => "started" };
  const responses = new Watch({ nodes, hold: () => () => {} }, subject, { timeoutMs: 60_000 }).responses();
  assert.equal((await responses.next()).value, "response");
  await responses.return();
});

/** Answers each request with an error page. */
async function proxy(context, status) {
  const server = http2.createServer((_, response) => response.writeHead(status).end("<html>")).listen(0, "127.0.0.1");
  context.after(() => server.close());
  await once(server, "listening");
  return `127.0.0.1:${server.address().port}`;
}

for (const [status, reason] of [
  [401, "UNAUTHENTICATED"],
  [403, "PERMISSION_DENIED"],
]) {
  test(`a proxy's ${status} is final`, async (context) => {
    const client = connect({ endpoints: await proxy(context, status), timeoutMs: 10_000 });
    context.after(() => client.close());
    await assert.rejects(client.put("k", "v"), { reason, outcome: "REFUSED", message: /proxy/ });
  });
}

test("a proxy's 403 is not final while another endpoint may recover", async (context) => {
  const endpoints = `${await proxy(context, 403)},${await proxy(context, 503)}`;
  const client = connect({ endpoints, timeoutMs: 300 });
  context.after(() => client.close());
  await assert.rejects(client.put("k", "v"), { reason: "DEADLINE" });
});

/** Starts a put through a stub, and returns its error or null. */
function stubPut(channelOverride, timeoutMs) {
  const stub = new services.Cache("", grpc.credentials.createInsecure(), { channelOverride });
  return new Promise((resolve) => stub.Put({}, { deadline: Date.now() + timeoutMs }, resolve));
}

test("a stub's call waits for a node until its own deadline", async (context) => {
  const { node } = await start(context);
  const cluster = new Cluster(readSettings([{ endpoints: node.address, timeoutMs: 1 }]));
  context.after(() => cluster.close());
  node.calls.serve(({ respond }) => respond(null, {}));
  assert.equal(await stubPut(new StubChannel(cluster), 60_000), null);
});

test("a silent connection is kept for as long as one of its calls has a deadline", async (context) => {
  const server = http2.createServer().listen(0, "127.0.0.1");
  context.after(() => server.close());
  await once(server, "listening");
  const target = { host: "127.0.0.1", ip: "127.0.0.1", port: server.address().port };
  const listener = { onProgress() {}, isClientIdle: () => false };
  const connection = new Connection(target, readSettings([{ tls: false, timeoutMs: 90_000 }]), listener);
  const timed = connection.open("/call", { onEnd() {} }, 60_000);
  connection.open("/watch", { onEnd() {} });
  await once(connection.session, "remoteSettings");
  for (let interval = 0; interval < 10; interval++) connection.keepAlive();
  assert.ok(connection.isOpen);
  timed.cancel();
  connection.close();
  connection.keepAlive();
  assert.ok(connection.isOpen, "a call without a deadline gets the client's timeout");
  for (let interval = 0; interval < 10; interval++) connection.keepAlive();
  assert.equal(connection.problem, "the node does not answer");
});

test("a call with a long timeout is sent until shortly before its deadline", () => {
  assert.deepEqual([new Attempts(0, 60_000).sendBy, new Attempts(0, 1000).sendBy], [59_500, 900]);
});

/** Ends the streams of a node, which then belongs to another cluster. */
function replace(node, welcome) {
  Object.assign(node.welcome, welcome);
  for (const stream of node.streams.splice(0)) stream.emit("error", { code: grpc.status.UNAVAILABLE });
}

test("most endpoints take a client to another cluster while an old node runs", { timeout: 60_000 }, async (context) => {
  const { client, nodes } = await start(context, { count: 3, endpointCount: 3 });
  const inDoubt = assert.rejects(client.put("k", "v"), { outcome: "UNKNOWN", message: /created again/ });
  await Promise.race(nodes.map(({ frames }) => once(frames, "item")));
  for (const node of nodes.slice(1)) replace(node, { clusterId: "other" });
  await inDoubt;
});

test("a stray node at one of three endpoints is not followed while the cluster is down", async (context) => {
  const { client, nodes } = await start(context, { count: 3, endpointCount: 3 });
  for (const { frames } of nodes) frames.serve((frame) => frame.answer());
  await client.put("k", "v");
  for (const { server } of nodes.slice(1)) server.forceShutdown();
  replace(nodes[0], { clusterId: "other" });
  await assert.rejects(client.get("k", { timeoutMs: 500 }));
  advanceClock(context, 60_000);
  await client.get("k");
});

test("a stub's call that waits for a node is not sent to a new cluster", async (context) => {
  const { node } = await start(context);
  const cluster = new Cluster(readSettings([{ endpoints: node.address, timeoutMs: 60_000 }]));
  context.after(() => cluster.close());
  node.calls.serve(({ respond }) => respond(null, {}));
  const channel = new StubChannel(cluster);
  await stubPut(channel, 60_000);
  node.welcome.incarnation++;
  cluster.nodes.disconnect();
  assert.match((await stubPut(channel, 60_000))?.details, /cluster was replaced/);
  assert.equal(await stubPut(channel, 60_000), null);
});

test("a cluster below the floor is refused until it is finalized", async (context) => {
  const { client, node } = await start(context);
  node.welcome.featureLevel = LEVEL_MIN - 1;
  const { message } = refusalOfLevel(node.address, LEVEL_MIN - 1);
  const refusal = { reason: "INVALID", outcome: "REFUSED", field: "method", message: `INVALID: ${message}` };
  node.frames.serve((frame) => frame.answer());
  await assert.rejects(client.put("k", "v"), refusal);
  await assert.rejects(client.devices.watch("d").next(), refusal);
  await assert.rejects(client.channel(), refusal);
  const cluster = new Cluster(readSettings([{ endpoints: node.address }]));
  context.after(() => cluster.close());
  assert.equal((await stubPut(new StubChannel(cluster), 60_000)).code, grpc.status.UNIMPLEMENTED);

  node.welcome.featureLevel = LEVEL_MIN;
  await client.put("k", "v");
});
