// A node in this process, on grpc-js and the protos. A test takes each frame and decides what the node answers.
const { once, EventEmitter } = require("node:events");
const grpc = require("@grpc/grpc-js");
const { loadSync } = require("@grpc/proto-loader");
const { connect, protoDirectory } = require("..");
const { LEVEL_MIN } = require("../dist/floor");

const FORMAT = { includeDirs: [protoDirectory], longs: Number, enums: String, defaults: true };
const FILES = ["cache", "devices", "placement", "changes", "mirrors", "rollouts", "groups", "tables"];
const definitions = loadSync(
  FILES.map((name) => `holdfast/v1/${name}.proto`),
  FORMAT,
);
const services = grpc.loadPackageDefinition(definitions).holdfast.v1;

/** Hands out what has arrived, in order. */
class Inbox extends EventEmitter {
  items = [];

  put(item) {
    this.items.push(item);
    this.emit("item");
  }

  async take() {
    while (!this.items.length) await once(this, "item");
    return this.items.shift();
  }

  /** For a test in which a pause of the machine could make the client ask again. */
  async serve(handle) {
    for (;;) handle(await this.take());
  }
}

class FakeNode {
  frames = new Inbox();
  /** Unary calls and watches. */
  calls = new Inbox();
  welcome = { clusterId: "test", incarnation: 7, framesInFlightMax: 64, featureLevel: LEVEL_MIN };
  streams = [];
  isFrozen = false;

  constructor(id, cluster) {
    this.id = id;
    this.cluster = cluster;
  }

  async start() {
    this.server = new grpc.Server();
    const handle = (method) => (call, respond) => this.calls.put({ method, request: call.request, call, respond });
    const handlers = (...methods) => Object.fromEntries(methods.map((method) => [method, handle(method)]));
    const cache = handlers("Get", "Put", "Delete", "Scan", "GetTime", "Load", "Fill");
    this.server.addService(services.Cache.service, { ...cache, Stream: (stream) => this.serve(stream) });
    this.server.addService(services.Devices.service, handlers("Get", "Watch"));
    this.server.addService(services.Changes.service, handlers("Wait"));
    this.server.addService(services.Watch.service, handlers("WatchPrefix"));
    this.server.addService(services.Placement.service, {
      GetMap: (_, done) => done(null, { map: this.cluster.map() }),
    });
    const port = await new Promise((resolve) =>
      this.server.bindAsync("127.0.0.1:0", grpc.ServerCredentials.createInsecure(), (_, bound) => resolve(bound)),
    );
    this.address = `127.0.0.1:${port}`;
  }

  serve(stream) {
    this.streams.push(stream);
    stream.on("data", (frame) => {
      if (this.isFrozen) return;
      if (frame.hello) stream.write({ welcome: { ...this.welcome, node: this.id, map: this.cluster.map() } });
      else if (frame.ping) stream.write({ pong: true });
      else this.frames.put(new Frame(frame, stream));
    });
  }
}

class Frame {
  constructor(request, stream) {
    Object.assign(this, request);
    this.stream = stream;
    this.keys = request.operations.map(({ key }) => `${key}`);
  }

  /** One result for each operation, or null for no answer. By default all succeed. */
  answer(results = this.operations.map((_, at) => ({ revision: at + 1 })), fields = {}) {
    const given = results.flatMap((result, at) =>
      result ? { sequence: this.operations[at].sequence, ...result } : [],
    );
    this.stream.write({ answers: [{ results: given, ...fields }] });
  }

  /** Ends the stream without an answer. */
  lose() {
    this.stream.emit("error", { code: grpc.status.UNAVAILABLE, details: "lost" });
  }
}

/**
 * Starts nodes and a client of the first `endpointCount` of them.
 * Node 1 leads the shards of "shop": group 1 below "m", and group 2.
 * isBalanced: the map has no addresses, so to the client its endpoint is a load balancer.
 */
async function start(context, { count = 1, endpointCount = 1, isBalanced = false, ...options } = {}) {
  const cluster = {
    map() {
      const replicas = nodes.map(({ id, address }) => ({ node: id, address: isBalanced ? "" : address }));
      const shard = { namespace: "shop", replicas, leader: 1 };
      const cut = Buffer.from("m");
      const shards = [
        { ...shard, group: 1, end: cut },
        { ...shard, group: 2, start: cut },
      ];
      return { epoch: 1, shards };
    },
  };
  const nodes = Array.from({ length: count }, (_, at) => new FakeNode(at + 1, cluster));
  for (const node of nodes) await node.start();
  const endpoints = nodes.slice(0, endpointCount).map(({ address }) => address);
  const logs = new Inbox();
  const log = (message) => logs.put(message);
  const logger = { debug() {}, info: log, warn: log, error: log };
  const patience = { timeoutMs: 60_000, outageTimeoutMs: 60_000 };
  const client = connect({ endpoints: endpoints.join(), namespace: "shop", logger, ...patience, ...options });
  context.after(() => {
    client.close();
    for (const { server } of nodes) server.forceShutdown();
  });
  return { client, nodes, node: nodes[0], logs };
}

/** A result. */
function failed(reason, outcome = "REFUSED", fields = {}) {
  return { error: { reason: `REASON_${reason}`, outcome: `OUTCOME_${outcome}`, ...fields } };
}

/** What ends a unary call or a watch. */
function refusedStatus(reason, outcome, fields) {
  const metadata = new grpc.Metadata();
  metadata.set("holdfast-error-bin", definitions["holdfast.v1.Error"].serialize(failed(reason, outcome, fields).error));
  return { code: grpc.status.UNAVAILABLE, metadata };
}

/** The token of an answer from group 1. */
function seen(index) {
  return { start: Buffer.from("shop\0"), end: Buffer.from("shop\0m"), group: 1, index };
}

module.exports = { definitions, failed, grpc, refusedStatus, seen, services, start };
