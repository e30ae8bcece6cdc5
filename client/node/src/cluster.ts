// Connects the parts of a client, and drives them while it has work.

import { performance } from "node:perf_hooks";
import { Invalidations } from "./caching/invalidations";
import { HiddenMarkers } from "./caching/markers";
import { Outages } from "./caching/outages";
import type { Core } from "./core";
import { DocumentReader } from "./documents";
import { NearCache } from "./near/near-cache";
import { Nodes } from "./network/nodes";
import { DeleteMarker } from "./operations/markers";
import { Batches } from "./pipeline/batches";
import type { Operation, SubmitOptions } from "./pipeline/call";
import { Pipeline } from "./pipeline/pipeline";
import { Router } from "./pipeline/router";
import { Session } from "./session/session";
import { StoredPrefixes } from "./session/stored-prefixes";
import type { Settings } from "./settings";
import { Telemetry } from "./telemetry";
import { Ticker } from "./ticker";

const TICK_MS = 10;
/** While only watches and the calls of stubs are open. */
const SLOW_TICK_MS = 100;

export class Cluster implements Core {
  readonly session: Session;
  readonly nodes: Nodes;
  readonly batches = new Batches(async (operation, options) => this.start(operation, options));
  readonly markers = new HiddenMarkers();
  readonly outages: Outages = new Outages(this);
  readonly invalidations: Invalidations = new Invalidations(this);
  readonly stored: StoredPrefixes;
  readonly documents: DocumentReader;
  readonly near: NearCache | undefined;
  readonly telemetry: Telemetry;
  isClosed = false;
  private readonly router: Router;
  private readonly pipeline: Pipeline;
  private readonly ticker = new Ticker(
    (attentiveMs, now) => this.tick(attentiveMs, now),
    () => this.isAwaited,
  );
  /** For each watch and call of a stub: what to do at `close`. */
  private readonly holders = new Set<() => void>();
  private backgroundHolders = 0;

  constructor(readonly settings: Settings) {
    this.session = new Session(settings.namespace);
    this.stored = new StoredPrefixes(settings.namespace);
    this.documents = new DocumentReader(settings);
    this.nodes = new Nodes(settings, this.session.id, {
      onNewCluster: (origin) => {
        this.session.join(origin);
        this.stored.clear();
        this.near?.reset();
        this.pipeline.onNewCluster();
      },
      onWelcome: (link, welcome) => {
        const now = performance.now();
        for (const { group, stampMs } of welcome.stamps) this.session.setClock(Number(group), Number(stampMs), now);
        this.router.updateMap(welcome.map);
        this.stored.update(welcome.stored);
        settings.log("debug", `connected to ${link.address}`);
        this.pipeline.addLink(link);
        if (!this.isIdle) this.nodes.maintain(now);
      },
      onAnswers: (link, answers) => this.pipeline.onAnswers(link, answers),
      onStored: (stored) => this.stored.update(stored),
      onThrottled: () => this.outages.throttle(0),
      onRetired: (link) => this.pipeline.onRetired(link),
      onEnded: (link, { message }) => {
        settings.log("debug", `no connection to ${link.address}: ${message}`);
        this.pipeline.onEnded(link);
      },
      isClientIdle: () => !this.isAwaited,
    });
    this.router = new Router(this.nodes, this.session);
    const onRateLimit = (pauseMs: number) => this.outages.throttle(pauseMs);
    this.pipeline = new Pipeline(this.session, this.nodes, this.router, settings.timeoutMs, onRateLimit);
    this.near = settings.nearCache && new NearCache(this, settings.nearCache);
    this.telemetry = new Telemetry(settings.namespace, this.invalidations, this.near);
    this.near?.start();
  }

  submit<Value>(operation: Operation<Value>, options: SubmitOptions): Promise<Value> {
    this.batches.makeWayFor(operation);
    for (const key of operation.testedKeys ?? []) {
      // The order of the key puts this first. If it fails, the write meets the same problem or the marker.
      if (this.markers.take(key)) this.start(new DeleteMarker(key), options).catch(() => {});
    }
    return this.start(operation, options);
  }

  send<Value>(operation: Operation<Value>, options: SubmitOptions): Promise<Value> {
    const result = this.telemetry.observeCall(operation.name, options, (traced) =>
      this.pipeline.submit(operation, traced),
    );
    this.wake(TICK_MS);
    return result;
  }

  hold(onClose: () => void, isBackground = false): () => void {
    this.holders.add(onClose);
    if (isBackground) this.backgroundHolders++;
    this.wake(SLOW_TICK_MS);
    return () => {
      if (!this.holders.delete(onClose)) return;
      if (isBackground) this.backgroundHolders--;
      if (!this.isAwaited) this.ticker.wake(TICK_MS);
    };
  }

  async close(): Promise<void> {
    if (!this.invalidations.areConfirmed) await this.invalidations.drain();
    this.isClosed = true;
    this.near?.reset();
    this.invalidations.close();
    this.telemetry.close();
    this.pipeline.close();
    for (const onClose of this.holders) onClose();
    this.nodes.close();
    if (!this.pipeline.openCalls) this.nodes.disconnect();
  }

  private get isIdle(): boolean {
    return !this.pipeline.openCalls && !this.holders.size;
  }

  /** Whether some of its work is for a caller. */
  private get isAwaited(): boolean {
    return this.pipeline.awaitedCalls > 0 || this.holders.size > this.backgroundHolders;
  }

  private start<Value>(operation: Operation<Value>, options: SubmitOptions): Promise<Value> {
    const { near } = this;
    if (near?.serves(operation) && !options.signal?.aborted) return near.read(operation, options) as Promise<Value>;
    const result = this.send(operation, options);
    return near && !operation.isRead ? near.followWrite(operation, result) : result;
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
