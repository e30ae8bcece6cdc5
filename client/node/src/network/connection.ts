// One HTTP/2 connection to a node. It never keeps the process alive: the client's ticker does while calls are open.
//
// It uses node:http2 instead of grpc-js, whose sockets a client cannot reach. With grpc-js, an open stream or an
// address that drops packets would keep an idle process alive, and a slow transfer would look like silence.
import { type ClientHttp2Session, connect as connectHttp2, type OutgoingHttpHeaders } from "node:http2";
import { connect as connectTcp, isIP, type Socket } from "node:net";
import { checkServerIdentity, connect as connectTls } from "node:tls";
import { type Address, formatAddress } from "../endpoints";
import type { Settings } from "../settings";
import { clearInterval, setImmediate, setInterval } from "../timers";
import { type Carrier, Code, Exchange, type ExchangeListener } from "./exchange";

const KEEPALIVE_MS = 5000;
/** So many intervals without a byte end the connection. Counting them is not misled by a blocked event loop. */
const SILENT_INTERVALS_MAX = 3;
const IDLE_CONNECT_MS = 250;
const STREAM_WINDOW_BYTES = 4 * 2 ** 20;
const CONNECTION_WINDOW_BYTES = 16 * 2 ** 20;
/** In megabytes. Node.js resets streams beyond it, and the client limits what it sends by itself. */
const SESSION_MEMORY_MAX = 2 ** 20;
const GRPC_TIMEOUT_MAX = 99_999_999;
/** The other side has closed the connection, or has answered in another protocol. */
const SIGNS_OF_REFUSAL = new Set([
  "ECONNRESET",
  "EPIPE",
  "ERR_HTTP2_ERROR",
  "ERR_SSL_WRONG_VERSION_NUMBER",
  "ERR_SSL_PACKET_LENGTH_TOO_LONG",
]);

/** An endpoint, and one of the IP addresses of its host. */
export interface Target extends Address {
  readonly ip: string;
}

export interface ConnectionListener {
  /** A step of the handshake has ended, or a call has received data. */
  onProgress(): void;
  /** The node takes no further calls on this connection. */
  onGoAway(): void;
  isClientIdle(): boolean;
}

export class Connection implements Carrier {
  problem: string | undefined;
  private readonly socket: Socket;
  private readonly session: ClientHttp2Session;
  private readonly authority: string;
  private readonly exchanges = new Set<Exchange>();
  /** Those with a deadline. */
  private readonly timedExchanges = new Set<Exchange>();
  private timer: NodeJS.Timeout;
  private isSecured = false;
  private hasSettings = false;
  private isClosing = false;
  private bytesReadAtKeepAlive = 0;
  private silentIntervals = 0;

  constructor(
    target: Target,
    private readonly settings: Settings,
    private readonly listener: ConnectionListener,
  ) {
    const name = settings.tls?.serverName ?? target.host;
    this.authority = formatAddress({ host: name, port: target.port });
    this.socket = openSocket(target, name, settings).unref();
    this.socket.on("error", (error) => this.destroy(this.explain(error)));
    this.socket.on("close", () => this.destroy(this.explain()));
    this.socket.on("connect", () => this.onConnect());
    this.socket.on("secureConnect", () => this.onSecured());
    this.session = connectHttp2(settings.tls ? "https://holdfast" : "http://holdfast", {
      createConnection: () => this.socket,
      settings: { initialWindowSize: STREAM_WINDOW_BYTES, enablePush: false },
      maxSessionMemory: SESSION_MEMORY_MAX,
    });
    this.session.on("error", (error) => this.destroy(this.explain(error)));
    this.session.on("close", () => this.destroy(this.explain()));
    this.session.on("goaway", () => listener.onGoAway());
    this.session.once("remoteSettings", () => this.onSettings());
    // A pending connect keeps the process alive even if its socket is unreferenced.
    this.timer = setInterval(() => listener.isClientIdle() && this.destroy("no answer"), IDLE_CONNECT_MS).unref();
  }

  get isOpen(): boolean {
    return !this.session.closed && !this.session.destroyed && this.problem === undefined;
  }

  get bytesRead(): number {
    return this.socket.bytesRead;
  }

  /** Starts a call. The connection must be open. */
  open(path: string, listener: ExchangeListener, timeoutMs = Infinity, metadata?: OutgoingHttpHeaders): Exchange {
    const stream = this.session.request({
      authorization: this.settings.authorization(),
      "grpc-timeout": timeoutMs <= GRPC_TIMEOUT_MAX ? `${Math.max(1, Math.ceil(timeoutMs))}m` : undefined,
      ...metadata,
      ":method": "POST",
      ":path": path,
      ":authority": this.authority,
      "content-type": "application/grpc",
      te: "trailers",
    });
    const exchange = new Exchange(stream, this, listener);
    this.exchanges.add(exchange);
    if (timeoutMs !== Infinity) this.timedExchanges.add(exchange);
    return exchange;
  }

  /** Closes it as soon as it has no calls. */
  close(): void {
    this.isClosing = true;
    if (!this.exchanges.size) this.destroy("the connection is closed");
  }

  onData(): void {
    this.listener.onProgress();
  }

  onExchangeEnd(exchange: Exchange): void {
    this.exchanges.delete(exchange);
    this.timedExchanges.delete(exchange);
    if (this.isClosing) this.close();
  }

  /** A node need not say why it refuses a connection, so this names the likely mistake. */
  explain(error?: NodeJS.ErrnoException): string {
    const isRefused = !this.hasSettings && (!error || SIGNS_OF_REFUSAL.has(error.code ?? ""));
    if (!isRefused) return error?.message ?? "the connection is closed";
    if (!this.settings.tls) {
      return "it has refused plaintext, as a node that requires TLS does: set `tls` or HOLDFAST_TLS_CA";
    }
    if (!this.isSecured) {
      return "it has refused TLS, as a node without TLS does: remove `tls`, https:// and HOLDFAST_TLS_*";
    }
    return "it has refused the client after the TLS handshake: check the port, and `tls.cert` or HOLDFAST_TLS_CERT";
  }

  private onConnect(): void {
    clearInterval(this.timer);
    if (this.problem !== undefined) return;
    this.timer = setInterval(() => this.keepAlive(), KEEPALIVE_MS).unref();
    this.listener.onProgress();
  }

  private onSecured(): void {
    this.isSecured = true;
    this.listener.onProgress();
  }

  private onSettings(): void {
    this.hasSettings = true;
    if (this.isOpen) this.session.setLocalWindowSize(CONNECTION_WINDOW_BYTES);
  }

  /**
   * Keeps firewalls from dropping an idle connection, and ends the calls of stubs if the node is gone. Nobody would retry
   * them, so a silent node is awaited for as long as one of them has a deadline.
   */
  private keepAlive(): void {
    this.silentIntervals = this.bytesRead === this.bytesReadAtKeepAlive ? this.silentIntervals + 1 : 0;
    this.bytesReadAtKeepAlive = this.bytesRead;
    if (!this.hasSettings) return; // the handshake has a timeout of its own
    // Only the calls of stubs outlast `close`. Without a deadline, they get the client's timeout.
    const mayWait = this.isClosing && this.silentIntervals * KEEPALIVE_MS < this.settings.timeoutMs;
    const isAwaited = mayWait || this.timedExchanges.size > 0;
    if (this.silentIntervals >= SILENT_INTERVALS_MAX && !isAwaited) this.destroy("the node does not answer");
    else if (this.silentIntervals === 1 && !this.session.destroyed) this.session.ping(() => {});
  }

  private destroy(problem: string): void {
    if (this.problem !== undefined) return;
    this.problem = problem;
    clearInterval(this.timer);
    for (const exchange of this.exchanges) exchange.end({ code: Code.UNAVAILABLE, details: problem });
    // Not from within a callback of the session.
    setImmediate(() => {
      this.session.destroy();
      this.socket.destroy();
    });
  }
}

/** name: what the node's certificate must have. */
function openSocket({ ip, port }: Target, name: string, { tls }: Settings): Socket {
  if (!tls) return connectTcp({ host: ip, port });
  return connectTls({
    host: ip,
    port,
    servername: isIP(name) ? undefined : name, // SNI forbids addresses
    secureContext: tls.context(),
    ALPNProtocols: ["h2"],
    checkServerIdentity: (_, certificate) => checkServerIdentity(name, certificate),
  });
}
