// The channel for generated stubs of grpc-js. Each of their calls goes to a node that answers, on the client's own
// connection, with its TLS, API token and namespace. No call is retried.
import type { IncomingHttpHeaders } from "node:http2";
import { performance } from "node:perf_hooks";
import {
  type CallCredentials,
  type ChannelInterface,
  connectivityState,
  type Deadline,
  Metadata,
  propagate,
  status,
} from "@grpc/grpc-js";
import type { Cluster } from "./cluster";
import { CLOSED, type Failure, isUnimplemented, toError } from "./errors";
import type { Exchange, Status } from "./network/exchange";
import type { Link } from "./network/link";
import { clearTimeout, setTimeout } from "./timers";
import { withNamespace } from "./wire/stub-namespace";

type GrpcCall = ReturnType<ChannelInterface["createCall"]>;
type ChannelRef = ReturnType<ChannelInterface["getChannelzRef"]>;
type Listener = Parameters<GrpcCall["start"]>[1];
type Parent = Parameters<ChannelInterface["createCall"]>[3];

const POLL_MS = 5;
const TIMER_MS_MAX = 2 ** 31 - 1;

/** Waits for a link until the deadline, or without one for the client's timeout. Throws a HoldfastError. */
export async function waitForLink(cluster: Cluster, deadline = Infinity, isWanted = () => true): Promise<Link> {
  const { nodes, settings } = cluster;
  const began = performance.now();
  const limit = deadline === Infinity ? began + settings.timeoutMs : deadline;
  const release = cluster.hold(() => {});
  try {
    for (let now = began; ; now = performance.now()) {
      const link = nodes.pick(now);
      if (link) return link;
      const failure = cluster.isClosed ? CLOSED : nodes.rejectionSince(began);
      if (failure) throw toError(failure, "REFUSED");
      if (now >= limit || !isWanted()) throw toError(nodes.unreachable());
      await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    }
  } finally {
    release();
  }
}

/** Returns the status of a stub's call that has got no link. */
function codeOf(failure: Failure): status {
  if (isUnimplemented(failure)) return status.UNIMPLEMENTED;
  return failure.reason === "UNAUTHENTICATED" ? status.UNAUTHENTICATED : status.UNAVAILABLE;
}

export class StubChannel implements ChannelInterface {
  /** It leads to the API token, so it is hidden from `inspect` and JSON. */
  readonly #cluster: Cluster;

  constructor(cluster: Cluster) {
    this.#cluster = cluster;
  }

  /** Does nothing: the connections belong to the client. */
  close(): void {}

  getTarget(): string {
    return "holdfast";
  }

  getConnectivityState(tryToConnect: boolean): connectivityState {
    if (this.#cluster.isClosed) return connectivityState.SHUTDOWN;
    if (this.#cluster.nodes.usable.length) return connectivityState.READY;
    if (tryToConnect) this.#cluster.nodes.maintain(performance.now());
    return connectivityState.CONNECTING;
  }

  watchConnectivityState(state: connectivityState, deadline: Deadline, callback: (error?: Error) => void): void {
    const release = this.#cluster.hold(() => {});
    const poll = () => {
      const hasChanged = this.getConnectivityState(false) !== state;
      if (!hasChanged && Date.now() < Number(deadline)) {
        setTimeout(poll, 10 * POLL_MS);
        return;
      }
      release();
      callback(hasChanged ? undefined : new Error("Deadline passed without connectivity state change"));
    };
    setTimeout(poll, 0);
  }

  getChannelzRef(): ChannelRef {
    return { kind: "channel", id: 0, name: this.getTarget() } as ChannelRef;
  }

  createCall(path: string, deadline: Deadline, _host: unknown, parent: Parent, flags?: number | null): GrpcCall {
    const inherits = (flag: propagate) => ((flags ?? propagate.DEFAULTS) & flag) !== 0;
    const parentDeadline = parent && inherits(propagate.DEADLINE) ? Number(parent.getDeadline()) : Infinity;
    const call = new StubCall(this.#cluster, path, Math.min(Number(deadline), parentDeadline) - Date.now());
    if (inherits(propagate.CANCELLATION)) {
      parent?.on("cancelled", () => call.cancelWithStatus(status.CANCELLED, "Cancelled by parent call"));
    }
    return call;
  }
}

class StubCall implements GrpcCall {
  private readonly deadline: number;
  private listener: Listener | undefined;
  private credentials: CallCredentials | undefined;
  // These three lead to the API token.
  readonly #cluster: Cluster;
  #link: Link | undefined;
  #exchange: Exchange | undefined;
  private namespace: string | undefined;
  /** What the stub has sent before there was a link. */
  private readonly backlog: ((exchange: Exchange) => void)[] = [];
  private received: Buffer[] = [];
  private wantsMessage = false;
  private ending: Status | undefined;
  private timer: NodeJS.Timeout | undefined;
  private release = () => {};

  constructor(
    cluster: Cluster,
    private readonly path: string,
    timeoutMs: number,
  ) {
    this.#cluster = cluster;
    this.deadline = performance.now() + timeoutMs;
  }

  start(metadata: Metadata, listener: Listener): void {
    this.listener = listener;
    if (this.ending) {
      this.deliver();
      return;
    }
    const { namespace } = this.#cluster.settings;
    if (namespace !== "default" && !metadata.get("holdfast-namespace").length) this.namespace = namespace;
    const leftMs = Math.max(0, this.deadline - performance.now());
    if (leftMs <= TIMER_MS_MAX) {
      this.timer = setTimeout(() => this.cancelWithStatus(status.DEADLINE_EXCEEDED, "Deadline exceeded"), leftMs);
    }
    this.release = this.#cluster.hold(() => {});
    this.open(metadata.clone()).catch((error) => {
      const code = performance.now() >= this.deadline ? status.DEADLINE_EXCEEDED : codeOf(error);
      this.cancelWithStatus(code, error.message);
    });
  }

  sendMessageWithContext({ callback }: { callback?: () => void }, message: Buffer): void {
    const filled = this.namespace ? withNamespace(this.path, message, this.namespace) : message;
    this.whenOpen((exchange) => exchange.send(filled, () => callback?.()));
  }

  halfClose(): void {
    this.whenOpen((exchange) => exchange.halfClose());
  }

  startRead(): void {
    this.wantsMessage = true;
    process.nextTick(() => this.deliver());
  }

  cancelWithStatus(code: status, details: string): void {
    this.received = [];
    this.end({ code, details });
    this.#exchange?.cancel();
  }

  setCredentials(credentials: CallCredentials): void {
    this.credentials = credentials;
  }

  getPeer(): string {
    return this.#link?.address ?? "unknown";
  }

  getCallNumber(): number {
    return 0;
  }

  getAuthContext(): null {
    return null;
  }

  private async open(metadata: Metadata): Promise<void> {
    const { nodes } = this.#cluster;
    const intended = nodes.origin;
    if (this.credentials) {
      metadata.merge(await this.credentials.generateMetadata({ method_name: this.path, service_url: "" }));
    }
    const link = await waitForLink(this.#cluster, this.deadline, () => !this.ending);
    if (this.ending) return;
    if (intended && intended !== nodes.origin) throw new Error("the cluster was replaced before the call was sent");
    const listener = {
      onHeaders: (headers: IncomingHttpHeaders) => process.nextTick(() => this.deliverHeaders(headers)),
      onMessage: (message: Buffer) => {
        this.received.push(message);
        this.#exchange?.pause(); // until the stub has taken it
        process.nextTick(() => this.deliver());
      },
      onEnd: (ending: Status) => this.end(ending),
    };
    const timeoutMs = this.deadline - performance.now();
    this.#exchange = link.connection.open(this.path, listener, timeoutMs, metadata.toHttp2Headers());
    this.#link = link;
    link.beginStubCall();
    for (const act of this.backlog.splice(0)) act(this.#exchange);
  }

  private whenOpen(act: (exchange: Exchange) => void): void {
    if (this.#exchange) act(this.#exchange);
    else this.backlog.push(act);
  }

  private end(ending: Status): void {
    if (!this.ending) {
      this.ending = ending;
      clearTimeout(this.timer);
      this.#link?.endStubCall();
      this.release();
    }
    process.nextTick(() => this.deliver());
  }

  private deliverHeaders(headers: IncomingHttpHeaders): void {
    this.listener?.onReceiveMetadata(Metadata.fromHttp2Headers(headers));
  }

  /** One message for each `startRead`, and the status after the last one. */
  private deliver(): void {
    const { listener, ending } = this;
    if (!listener) return;
    if (this.wantsMessage && this.received.length) {
      this.wantsMessage = false;
      listener.onReceiveMessage(this.received.shift());
    }
    if (this.received.length) return;
    if (!ending) {
      this.#exchange?.resume();
      return;
    }
    this.listener = undefined;
    const metadata = Metadata.fromHttp2Headers(ending.trailers ?? {});
    metadata.remove("grpc-status");
    metadata.remove("grpc-message");
    process.nextTick(() => listener.onReceiveStatus({ code: ending.code, details: ending.details, metadata }));
  }
}
