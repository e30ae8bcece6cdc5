// A small client for Holdfast: copy this file and the folder proto/ into your program.
//   npm install @grpc/grpc-js @grpc/proto-loader
"use strict";
const crypto = require("node:crypto");
const dns = require("node:dns/promises");
const fs = require("node:fs");
const path = require("node:path");
const tls = require("node:tls");
const grpc = require("@grpc/grpc-js");
const loader = require("@grpc/proto-loader");

const PROTO = path.join(__dirname, "..", "..", "proto"); // where you put the folder
// longs: int64 does not fit a JavaScript number, so revisions and numbers are strings.
const definition = loader.loadSync(["holdfast/v1/cache.proto", "holdfast/v1/types.proto"], {
  includeDirs: [PROTO], longs: String, enums: String, defaults: true, arrays: true,
});
const { Cache, Watch } = grpc.loadPackageDefinition(definition).holdfast.v1;

const CONFIG = {
  loadBalancingConfig: [{ round_robin: {} }],
  methodConfig: [{
    name: [{ service: "holdfast.v1.Cache" }],
    retryPolicy: {
      maxAttempts: 5, initialBackoff: "0.1s", maxBackoff: "1s", backoffMultiplier: 2,
      retryableStatusCodes: ["UNAVAILABLE", "ABORTED", "UNKNOWN"], // safe, since each write has a request id
    },
  }],
};
const DEADLINE_MS = 10_000;
const REPEATS_MS = 60_000; // a write takes effect within this time or never
const PAUSE_MS = 200; // before a watch is started again
const WRITES = new Set(["Put", "Delete", "CompareAndSet", "Increment", "Touch", "Txn"]);
const FINAL = new Set(["REASON_INVALID", "REASON_UNKNOWN_NAMESPACE"]);

/** The holdfast.v1.Error of a failed call: reason, outcome, message. Undefined: the connection failed. */
function why(error) {
  const [bytes] = error.metadata?.get("holdfast-error-bin") ?? [];
  return bytes && definition["holdfast.v1.Error"].deserialize(bytes);
}

/** TLS with the files that HOLDFAST_TLS_CA, _KEY and _CERT name. Plaintext if none is set. */
function credentials(hosts) {
  const files = ["CA", "KEY", "CERT"].map((name) => process.env[`HOLDFAST_TLS_${name}`]);
  if (!files.some(Boolean)) return grpc.credentials.createInsecure();
  // grpc-js expects one name for all addresses, but each node has its own.
  const checkServerIdentity = (_, certificate) => {
    const errors = hosts.map((host) => tls.checkServerIdentity(host, certificate));
    return errors.every(Boolean) ? errors[0] : undefined;
  };
  const contents = files.map((file) => (file ? fs.readFileSync(file) : null));
  return grpc.credentials.createSsl(...contents, { checkServerIdentity });
}

class Holdfast {
  #cache;
  #watch;
  #session = crypto.randomBytes(16);
  #sequence = 0;
  #clock; // the cluster's time less ours

  /** endpoints: "HOST:PORT,HOST:PORT,...", all nodes of the cluster. */
  static async connect(endpoints) {
    const nodes = endpoints.split(",").map((endpoint) => endpoint.trim().split(":"));
    const security = credentials(nodes.map(([host]) => host));
    const found = await Promise.all(nodes.map(async ([host, port]) => {
      return `${(await dns.lookup(host, { family: 4 })).address}:${port}`;
    }));
    const client = new Holdfast();
    const options = {
      "grpc.service_config": JSON.stringify(CONFIG),
      "grpc.ssl_target_name_override": "holdfast", // only for SNI, which takes no IP address
      "grpc.keepalive_time_ms": 2000, "grpc.keepalive_timeout_ms": 1000, // a node that hangs closes no connection
    };
    client.#cache = new Cache(`ipv4:${found.join(",")}`, security, options);
    client.#watch = new Watch(`ipv4:${found.join(",")}`, security, options);
    const { header } = await client.call("Get", { key: { keyText: "any key, to learn the time" } });
    client.#clock = Number(header.stampMs) - Date.now();
    return client;
  }

  /** One call of holdfast.v1.Cache. A write gets a request id, so that it takes effect once. */
  call(method, request) {
    if (WRITES.has(method)) {
      const notAfterMs = Date.now() + this.#clock + REPEATS_MS;
      request = { ...request, requestId: { session: this.#session, sequence: ++this.#sequence, notAfterMs } };
    }
    return new Promise((resolve, reject) => {
      this.#cache[method](request, { deadline: Date.now() + DEADLINE_MS }, (error, answer) =>
        error ? reject(error) : resolve(answer));
    });
  }

  /**
   * Reports all keys with a prefix, then each change once. Continues when nodes fail and shards split.
   *
   * onEvent(event): event.kind is KIND_SNAPSHOT, KIND_PUT, KIND_TOUCHED, KIND_DELETED, KIND_EXPIRED, KIND_EVICTED.
   * onRestart(): all keys follow again; forget those you have. Called at the start, and after a long interruption.
   * onError(error): the watch has ended. Returns a function that ends it.
   */
  watch({ namespace = "default", prefix = "" }, { onEvent, onRestart = () => {}, onError = console.error }) {
    const start = Buffer.from(prefix);
    const whole = { start, end: after(start) };
    let calls = new Set();
    const stop = () => {
      for (const call of calls) call.cancel();
      calls = new Set();
    };
    const restart = () => {
      stop();
      onRestart();
      follow(whole);
    };
    // Watches the part of the keys that is in one shard. `from`: where to resume.
    const follow = (range, from) => {
      const mine = calls;
      const call = this.#watch.Watch();
      mine.add(call);
      const again = (next) => {
        if (!mine.delete(call) || mine !== calls) return;
        call.cancel();
        const timer = { cancel: () => clearTimeout(timer.id) };
        timer.id = setTimeout(() => { mine.delete(timer); next(); }, PAUSE_MS);
        mine.add(timer);
      };
      let reported = false;
      const resume = () => (reported && !from ? restart() : follow(range, from)); // restart: half a snapshot
      call.on("data", ({ events, point, cancelled }) => {
        if (!mine.has(call)) return;
        events.forEach(onEvent);
        reported ||= events.length > 0;
        from = point ?? from;
        if (!cancelled) return;
        if (FINAL.has(cancelled.reason)) {
          stop();
          onError(cancelled);
        } else if (cancelled.reason === "REASON_COMPACTED" || (reported && !from)) {
          again(restart);
        } else if (cancelled.shards.length) {
          const parts = cancelled.shards.map((shard) => part(range, shard)).filter(Boolean);
          again(() => parts.forEach((one) => follow(one, from)));
        } else {
          again(resume);
        }
      });
      call.on("error", () => again(resume));
      call.on("end", () => again(resume));
      call.write({ watch: 1, start: { namespace, range, from, orSnapshot: !from, text: true } });
    };
    restart();
    return stop;
  }

  close() {
    this.#cache.close();
    this.#watch.close();
  }
}

/** The first key after all those that start with a prefix. Empty: there is none. */
function after(prefix) {
  const end = Buffer.from(prefix);
  let length = end.length;
  while (length && end[length - 1] === 255) length--;
  if (length) end[length - 1]++;
  return end.subarray(0, length);
}

/** What two ranges share. Null: nothing. An empty end is the end of all keys. */
function shared(one, other) {
  const start = Buffer.compare(one.start, other.start) > 0 ? one.start : other.start;
  const ends = [one.end, other.end].filter((end) => end.length).sort(Buffer.compare);
  const end = ends[0] ?? Buffer.alloc(0);
  return end.length && Buffer.compare(start, end) >= 0 ? null : { start, end };
}

/** The part of a range that a shard serves. Hashed namespaces are divided by places instead of keys. */
function part(range, shard) {
  if (!shard.units) return shared(range, shard);
  const places = shared(range.places ?? { start: Buffer.alloc(0), end: Buffer.alloc(0) }, shard);
  return places && { ...range, places };
}

module.exports = { Holdfast, why };
