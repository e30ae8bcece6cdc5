// The encodings that are written by hand, against the protos; and the vectors that all languages share.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { test } = require("node:test");
const vectors = require("../../vectors.json");
const { formatAddress, parseEndpoints } = require("../dist/endpoints");
const { clusterOfName, clusterToFollow } = require("../dist/network/following");
const keys = require("../dist/operations/keys");
const { Places } = require("../dist/session/places");
const { encodeFrame } = require("../dist/wire/frames");
const { withNamespace } = require("../dist/wire/stub-namespace");
const { grpc, services, start } = require("./fake-node");

const { Stream } = services.Cache.service;
const key = Buffer.from("k");

test("places are those of the vectors", () => {
  for (const { parts, separator, key, hash } of vectors.places) {
    const binary = Buffer.from(key).toString("latin1");
    assert.equal(new Places(parts, separator).of(binary), Buffer.from(hash, "hex").toString("latin1") + binary);
  }
});

test("endpoints are read as the vectors say, and no password is quoted", () => {
  for (const { text, addresses, tls } of vectors.endpoints) {
    const endpoints = parseEndpoints(text);
    assert.deepEqual([endpoints.map(formatAddress), endpoints.some(({ demandsTls }) => demandsTls)], [addresses, tls]);
  }
  for (const text of [...vectors.refused_endpoints, "user:secret,x@a:1"]) {
    const isRefusal = ({ reason, message }) => reason === "INVALID" && !message.includes("secret");
    assert.throws(() => parseEndpoints(text), isRefusal, text);
  }
});

/** Reads NAME/INCARNATION. Any other text is no cluster. */
function clusterOf(text) {
  const [clusterId, incarnation] = text?.split("/") ?? [];
  return incarnation && { clusterId, incarnation };
}

test("a new cluster is followed as the vectors say", () => {
  const found = (own, texts) => texts.map((text) => clusterOf(text === "untried" ? own : text));
  for (const { name, own, endpoints, learned, silent_s, follow } of vectors.following) {
    const followed = clusterToFollow(clusterOf(own), found(own, endpoints), found(own, learned), silent_s * 1000);
    assert.deepEqual(followed, clusterOf(follow), name);
  }
  for (const { own, addresses, counts_as } of vectors.names) {
    assert.deepEqual(clusterOfName(clusterOf(own), found(own, addresses)), clusterOf(counts_as), `${addresses}`);
  }
});

test("a write has the canonical bytes", () => {
  const compares = [keys.compare({ key, exists: false }), keys.compare({ key, revision: 0 })];
  const steps = [keys.step({ op: "get", key }), keys.step({ op: "increment", key })];
  const otherwise = [keys.step({ op: "put", key, value: "" }), keys.step({ op: "delete", key, ifRevision: 3 })];
  const txn = {
    compares: [
      { key, exists: false },
      { key, revision: 0 },
    ],
    // biome-ignore lint/suspicious/noThenProperty: it is the field's name, and no function
    then: [
      { key, get: {} },
      { key, increment: { by: 1 } },
    ],
    otherwise: [
      { key, put: {} },
      { key, delete: { ifRevision: 3 } },
    ],
  };
  const long = { value: Buffer.alloc(300), ttlMs: 2 ** 38, ifPresent: true };
  for (const [operation, expected] of [
    [keys.put("k", "", { ifAbsent: false }), { put: {} }],
    [keys.put("k", "é", { ifRevision: 0n }), { put: { value: Buffer.from("é"), ifRevision: 0 } }],
    [keys.put("k", long.value, long), { put: long }],
    [keys.remove("k", {}), { delete: {} }],
    [keys.increment("k", { by: 0n, initial: -5n, minimum: 0n }), { increment: { by: 0, initial: -5, minimum: 0 } }],
    [keys.touch("k", 0), { touch: { ttlMs: 0 } }],
    [keys.txn(compares, steps, otherwise), { txn }],
  ]) {
    const id = { sequence: 300, notAfterMs: 2 ** 41 };
    const framed = { ...id, key: operation.framedKey, kind: operation.kind, body: operation.body() };
    const frame = encodeFrame({ namespace: "n", operations: [framed] });
    const operations = [{ ...id, ...expected, ...(expected.txn ? {} : { key }) }];
    assert.deepEqual(frame, Stream.requestSerialize({ namespace: "n", operations }));
  }
});

test("a stub's request gets the namespace only where an absent one means default", () => {
  const named = (namespace) => ({ namespace, key: { namespace, key }, start: { namespace } });
  const namespaceOf = ({ namespace, key, start }) => namespace ?? (key ?? start)?.namespace;
  for (const service of ["Cache", "Watch", "Devices", "Changes", "Mirrors", "Rollouts", "Groups", "Tables"]) {
    for (const { path, requestSerialize, requestDeserialize } of Object.values(services[service].service)) {
      const filled = (namespace) => {
        const request = path.endsWith("/Wait") ? { namespace } : named(namespace);
        return namespaceOf(requestDeserialize(withNamespace(path, requestSerialize(request), "shop")));
      };
      assert.deepEqual([filled(undefined), filled(""), filled("other")], ["shop", "shop", "other"], path);
    }
  }
  assert.equal(withNamespace(services.Placement.service.GetMap.path, Buffer.alloc(0), "shop").length, 0);
});

test("stubs on the channel make unary calls and streams, with their errors and metadata", async (context) => {
  const { client, node } = await start(context);
  const stub = new services.Cache("", grpc.credentials.createInsecure(), { channelOverride: await client.channel() });
  const metadata = grpc.Metadata.fromHttp2Headers({ "holdfast-namespace": "other" });
  const ended = new Promise((resolve) => stub.Get({ key: { key } }, metadata, resolve));
  const { request, respond } = await node.calls.take();
  assert.equal(request.key.namespace, "");
  respond({ code: grpc.status.NOT_FOUND, details: "no such thing", metadata });
  const error = await ended;
  assert.deepEqual([error.code, error.details], [grpc.status.NOT_FOUND, "no such thing"]);
  assert.deepEqual(error.metadata.get("holdfast-namespace"), ["other"]);

  const stream = stub.Stream();
  stream.write({ operations: [{ key, get: {} }] });
  const frame = await node.frames.take();
  assert.equal(frame.namespace, "shop");
  frame.answer();
  frame.stream.end();
  assert.equal((await once(stream, "data"))[0].answers.length, 1);
  await once(stream, "end");
});
