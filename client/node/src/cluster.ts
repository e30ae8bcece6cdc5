// Connects the parts of a client, and drives them while it has work.
import { performance } from "node:perf_hooks";
import { Nodes } from "./network/nodes";
import { Batches } from "./pipeline/batches";
import type { Operation } from "./pipeline/call";
import { Pipeline } from "./pipeline/pipeline";
import { Router } from "./pipeline/router";
import { Session } from "./session/session";
import type { Settings } from "./settings";
import { Ticker } from "./ticker";
import type { CallOptions } from "./types";

const TICK_MS = 10;
/** While only watches and the calls of stubs are open. */
const SLOW_TICK_MS = 100;

export class Cluster {
  readonly session: Session;
  readonly nodes: Nodes;
  readonly batches = new Batches(async (operation, options) => this.start(operation, options));
  isClosed = false;
  private readonly router: Router;
  private readonly pipeline: Pipeline;
  private readonly ticker = new Ticker((attentiveMs, now) => this.tick(attentiveMs, now));
  /** For each watch and call of a stub: what to do at `close`. */
  private readonly holders = new Set<() => void>();

  constructor(readonly settings: Settings) {
    this.session = new Session(settings.namespace);
    this.nodes = new Nodes(settings, this.session.id, {
      onNewCluster: (origin) => {
        this.session.join(origin);
        this.pipeline.onNewCluster();
      },
      onWelcome: (link, welcome) => {
        const now = performance.now();
        for (const { group, stampMs } of welcome.stamps) this.session.setClock(Number(group), Number(stampMs), now);
        this.router.updateMap(welcome.map);
        this.pipeline.addLink(link);
        if (!this.isIdle) this.nodes.maintain(now);
      },
      onAnswers: (link, answers) => this.pipeline.onAnswers(link, answers),
      onRetired: (link) => this.pipeline.onRetired(link),
      onEnded: (link) => this.pipeline.onEnded(link),
      isClientIdle: () => this.isIdle,
    });
    this.router = new Router(this.nodes, this.session);
    this.pipeline = new Pipeline(this.session, this.nodes, this.router, settings.timeoutMs);
  }

  submit<Value>(operation: Operation<Value>, options: CallOptions): Promise<Value> {
    this.batches.makeWayFor(operation);
    return this.start(operation, options);
  }

  /** Keeps the links up, and the process alive, until the function that it returns is called. */
  hold(onClose: () => void): () => void {
    this.holders.add(onClose);
    this.wake(SLOW_TICK_MS);
    return () => {
      if (this.holders.delete(onClose) && this.isIdle) this.ticker.wake(TICK_MS);
    };
  }

  close(): void {
    this.isClosed = true;
    this.pipeline.close();
    for (const onClose of this.holders) onClose();
    this.nodes.close();
    if (!this.pipeline.openCalls) this.nodes.disconnect();
  }

  private get isIdle(): boolean {
    return !this.pipeline.openCalls && !this.holders.size;
  }

  private start<Value>(operation: Operation<Value>, options: CallOptions): Promise<Value> {
    const result = this.pipeline.submit(operation, options);
    if (this.pipeline.openCalls) this.wake(TICK_MS);
    return result;
  }

  private wake(intervalMs: number): void {
    if (!this.ticker.isRunning) this.nodes.maintain(performance.now());
    this.ticker.wake(intervalMs);
  }

  private tick(attentiveMs: number, now: number): number {
    this.nodes.checkLiveness(attentiveMs);
    if (!this.isIdle) this.nodes.maintain(now);
    this.pipeline.tick(now);
    if (this.pipeline.openCalls) return TICK_MS;
    if (this.isClosed) this.nodes.disconnect();
    return this.holders.size ? SLOW_TICK_MS : Infinity;
  }
}
