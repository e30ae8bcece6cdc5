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
const WRITES = new Set(["Put", "PutMany", "Delete", "CompareAndSet", "Increment", "Touch", "Txn"]);
const FINAL = new Set(["INVALID_ARGUMENT", "NOT_FOUND", "UNAUTHENTICATED", "PERMISSION_DENIED"]); // for a watch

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
  #next = 1; // the sequence of the next write
  #waiting = new Set(); // the sequences of writes without an answer, ascending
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
    const sequence = this.#next;
    if (WRITES.has(method)) {
      this.#next += request.rows?.length || 1; // each row of a PutMany has its own
      const [answeredBelow] = this.#waiting.add(sequence);
      const notAfterMs = Date.now() + this.#clock + REPEATS_MS;
      request = { ...request, requestId: { session: this.#session, sequence, notAfterMs, answeredBelow } };
    }
    return new Promise((resolve, reject) => {
      this.#cache[method](request, { deadline: Date.now() + DEADLINE_MS }, (error, answer) =>
        error ? reject(error) : resolve(answer));
    }).finally(() => WRITES.has(method) && this.#waiting.delete(sequence));
  }

  /**
   * Yields responses with all keys of a prefix and then each change once, also when nodes fail. If a response has
   * `startOver`, forget the keys that you have: all follow again. Throws if the request is refused.
   */
  async *watch({ namespace = "default", prefix = "" }) {
    const request = { namespace, prefixText: prefix, orSnapshot: true, text: true };
    for (;;) {
      const call = this.#watch.WatchPrefix(request);
      try {
        for await (const response of call) {
          yield response;
          request.point = response.point;
        }
      } catch (error) {
        if (FINAL.has(grpc.status[error.code])) throw error;
      } finally {
        call.on("error", () => {}).cancel();
      }
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    }
  }

  /** Leave the loops of watches first. */
  close() {
    this.#cache.close();
    this.#watch.close();
  }
}

module.exports = { Holdfast, why };
