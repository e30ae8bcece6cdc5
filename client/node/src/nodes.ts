// One channel for each address of each endpoint. Calls go only to nodes that have answered a probe.
//
// gRPC's round_robin keeps calling a frozen node, and grpc-js has no timeout for connecting. So names are resolved
// here, and a channel whose probe has failed is replaced. Only calls drive this: no timer keeps the process alive.
import { lookup } from "node:dns/promises";
import { isIP, isIPv6, type Socket } from "node:net";
import { type ChannelCredentials, type ChannelOptions, Client, connectivityState } from "@grpc/grpc-js";
import type { MethodDefinition } from "@grpc/proto-loader";
import type { Settings } from "./settings";
import type { CallOptions } from "./types";
import { Cache, fromStatus, HoldfastError } from "./wire";

const REFRESH_MS = 250;
const PROBE_MS = 3000;
const AVOID_MS = 3000;
const LOOKUP_MS = { healthy: 30_000, failing: 1000 };
const CHANNEL = {
  "grpc.enable_retries": 0,
  "grpc.enable_http_proxy": 0, // the proxy variables are meant for the web
  "grpc.enable_channelz": 0,
  "grpc.use_local_subchannel_pool": 1, // or a new channel would get the old connection and its backoff
  "grpc.keepalive_time_ms": 10_000,
  "grpc.keepalive_timeout_ms": 5000,
  "grpc.keepalive_permit_without_calls": 1,
  "grpc.max_receive_message_length": 16 * 2 ** 20,
};

export type Method<In, Out> = MethodDefinition<In, never, unknown, Out>;
const hostPort = (host: string, port: string) => (isIPv6(host) ? `[${host}]:${port}` : `${host}:${port}`);

/** In grpc-js, an unanswered handshake keeps its socket and the process alive, even after `close`. */
class Stub extends Client {
  constructor(target: string, credentials: ChannelCredentials, options: ChannelOptions) {
    let latest: Socket | undefined;
    let isClosed = false;
    const create = credentials._createSecureConnector.bind(credentials);
    credentials._createSecureConnector = (...given) => {
      const connector = create(...given);
      const connect = connector.connect.bind(connector);
      connector.connect = (socket) => {
        latest = socket.unref(); // each call references it again
        return isClosed ? Promise.reject(new Error("the channel is closed")) : connect(socket);
      };
      return connector;
    };
    super(target, credentials, options);
    this.close = () => {
      if (this.getChannel().getConnectivityState(false) !== connectivityState.READY) latest?.destroy();
      isClosed = true;
      super.close();
    };
  }
}

export class Node {
  stub: Client;
  state: "probing" | "up" | "down" = "up";
  problem = "no answer yet";
  avoidedUntil = 0;

  constructor(
    readonly address: string,
    private readonly open: () => Client,
  ) {
    this.stub = open();
    this.probe();
  }

  get isUsable() {
    return this.state === "up" && this.stub.getChannel().getConnectivityState(false) === connectivityState.READY;
  }

  call<In, Out>(method: Method<In, Out>, request: NoInfer<In>, ms: number, { signal }: CallOptions = {}) {
    const { path, requestSerialize: encode, responseDeserialize: decode } = method;
    return new Promise<Out>((resolve, reject) => {
      const deadline = Date.now() + ms; // grpc-js turns it into a timer at once, so the wall clock may jump
      const cancel = () => call.cancel();
      const call = this.stub.makeUnaryRequest(path, encode, decode, request, { deadline }, (error, answer) => {
        signal?.removeEventListener("abort", cancel);
        return error ? reject(fromStatus(error)) : resolve(answer as Out);
      });
      signal?.addEventListener("abort", cancel);
    });
  }

  async probe() {
    if (this.state === "probing") return;
    if (this.state === "down") {
      this.stub.close();
      this.stub = this.open();
    }
    this.state = "probing";
    const error = await this.call(Cache.GetTime, {}, PROBE_MS).then(
      () => undefined,
      (error: HoldfastError) => error,
    );
    this.problem = error?.message ?? "no answer";
    this.state = !error || ["UNAUTHENTICATED", "PERMISSION_DENIED", "BUSY"].includes(error.reason) ? "up" : "down";
  }
}

type Endpoint = { host: string; port: string; nodes: Node[]; lookedUp: number };

export class Nodes {
  all: Node[] = [];
  isClosed = false;
  private readonly endpoints: Endpoint[];
  private turn = Math.floor(Math.random() * 1000);
  private refreshed = -Infinity;

  constructor(private readonly settings: Settings) {
    this.endpoints = settings.endpoints.map(({ host, port }) => ({ host, port, nodes: [], lookedUp: -Infinity }));
  }

  pick(): Node | undefined {
    const now = performance.now();
    if (this.isClosed) return undefined;
    if (now - this.refreshed >= REFRESH_MS) this.refresh(now);
    const usable = this.all.filter((node) => node.isUsable);
    const preferred = usable.filter((node) => node.avoidedUntil <= now);
    if (!preferred.length) return usable.sort((a, b) => a.avoidedUntil - b.avoidedUntil)[0];
    return preferred[this.turn++ % preferred.length];
  }

  /** Says why `pick` has found no node. */
  unreachable(): HoldfastError {
    if (this.isClosed) return new HoldfastError("STOPPED", "the client is closed: connect again");
    const problems = this.endpoints.flatMap(({ host, port, nodes }) =>
      nodes.length ? nodes.map(({ problem }) => `${host}:${port}: ${problem}`) : `${host}:${port} does not resolve`,
    );
    return new HoldfastError("DEADLINE", `no node answers: ${problems.join("; ")}`);
  }

  failed(node: Node, { reason }: HoldfastError) {
    if (reason !== "BUSY") node.avoidedUntil = performance.now() + AVOID_MS;
    // The node may have waited for a frozen one, to which the next attempt must not go.
    if (reason === "DEADLINE") for (const each of this.all) if (each.isUsable) each.probe();
  }

  close() {
    this.isClosed = true;
    for (const node of this.all) node.stub.close();
  }

  private refresh(now: number) {
    this.refreshed = now;
    for (const endpoint of this.endpoints) {
      const failing = endpoint.nodes.filter((node) => !node.isUsable);
      for (const node of failing) node.probe();
      const health = failing.length || !endpoint.nodes.length ? "failing" : "healthy";
      if (now - endpoint.lookedUp >= LOOKUP_MS[health]) this.resolve(endpoint);
    }
  }

  private async resolve(endpoint: Endpoint) {
    const { host, port, nodes } = endpoint;
    endpoint.lookedUp = Infinity;
    const found = await lookup(host, { all: true }).catch(() => []);
    endpoint.lookedUp = performance.now();
    if (this.isClosed || !found.length) return; // known addresses outlast a failure of DNS
    const name = this.settings.serverName ?? host;
    const options = {
      ...CHANNEL,
      "grpc.default_authority": hostPort(name, port),
      "grpc.ssl_target_name_override": isIP(name) ? "holdfast.invalid" : name, // only for SNI, which forbids addresses
    };
    endpoint.nodes = [...new Set(found.map(({ address }) => hostPort(address, port)))].map((address) => {
      const open = () => new Stub(`dns:${address}`, this.settings.credentials(name), options);
      return nodes.find((node) => node.address === address) ?? new Node(address, open);
    });
    for (const node of nodes) if (!endpoint.nodes.includes(node)) node.stub.close();
    this.all = this.endpoints.flatMap((each) => each.nodes);
  }
}
