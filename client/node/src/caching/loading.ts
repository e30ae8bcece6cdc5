// Resolves one miss: asks the node who loads, runs the loader, and stores its result. See docs/internals/caching.md.
import { performance } from "node:perf_hooks";
import { VALUE_BYTES_MAX } from "../arguments";
import { HoldfastError } from "../errors";
import { InexactError } from "../exact-json";
import type { FillRequest } from "../generated/holdfast/v1/FillRequest";
import type { LoadResponse__Output } from "../generated/holdfast/v1/LoadResponse";
import { loggedKey } from "../logging";
import { levelOf } from "../operations/keys";
import * as loads from "../operations/loads";
import { mayPass } from "../pipeline/attempts";
import { clearInterval, setInterval } from "../timers";
import { LEVEL_NUMBERS } from "../wire/frames";
import { NO_BYTES } from "../wire/protobuf";
import type { Absence, Absences } from "./absences";
import { AWAITED_LOADS_MAX, LOAD_WAIT_MS_MAX, type Loaded, type Row, Uncached } from "./flights";
import { enclose, enclosingLoads } from "./nesting";
import type { Lookup, Scope, Wanted } from "./scope";
import type { Slots } from "./slots";

/** It is short, so that a node which waits for another caller's load is not taken for a frozen one. */
const NODE_WAIT_MS_MAX = 100;
const RENEW_EVERY_MS = 1000;
const ABSENT_TTL_MS = 5000;
const GIVE_UP = { giveUp: true };

export class Loading {
  /** When the latest Load was sent. */
  private askedAt = 0;
  /** Undefined until there is a row or the loader runs. A failure before that holds for all who wait. */
  private currentAt: number | undefined;

  constructor(
    private readonly scope: Scope,
    private readonly slots: Slots,
    private readonly absences: Absences,
    private readonly lookup: Lookup,
    private readonly wanted: Wanted,
  ) {}

  private get loggedValue(): string {
    return `the value of ${loggedKey(this.lookup.key, this.scope.label)}`;
  }

  /** Never rejects. */
  async run(): Promise<Loaded> {
    const [outcome] = await Promise.allSettled([this.resolve()]);
    return { outcome, currentAt: this.currentAt ?? performance.now() };
  }

  /** Calls Load until the key has a value or this caller must load it. */
  private async resolve(): Promise<Row> {
    const { scope, lookup } = this;
    let rejectedRevision: string | undefined;
    let awaitedClaim = "0";
    for (;;) {
      const response = await this.askNode(rejectedRevision);
      if (!response) return this.loadWithoutTicket();
      const { state, ticket, reason } = response;
      const waitedMs = performance.now() - lookup.began;
      if (state === "STATE_WAIT" && response.revision !== awaitedClaim) {
        awaitedClaim = response.revision;
        lookup.awaited++;
      }
      const hit = await this.hitOf(response);
      if (hit) {
        this.currentAt = this.askedAt;
        return hit.value;
      }
      if (lookup.isBypassed) return this.loadWithoutTicket();
      if (state === "STATE_VALUE" || state === "STATE_ABSENT") {
        rejectedRevision = response.revision;
      } else if (state === "STATE_ROW_IS_BEHIND") {
        if (waitedMs > scope.cluster.settings.timeoutMs) {
          throw new HoldfastError("DEADLINE", `a row of "${scope.label}" cannot be loaded yet: ${reason}`);
        }
      } else if (levelOf(response.header) > LEVEL_NUMBERS.LINEARIZABLE && scope.hasWriteBehind(lookup.key)) {
        throw new HoldfastError("READ_ONLY", `a row of "${scope.label}" may lack a write: load it through the primary`);
      } else if (state !== "STATE_WAIT" || waitedMs >= LOAD_WAIT_MS_MAX || lookup.awaited > AWAITED_LOADS_MAX) {
        if (ticket) return this.loadAndFill(ticket);
        scope.warn(`values are not cached: ${reason}`);
        return this.loadWithoutTicket();
      }
    }
  }

  /** Returns undefined if the cache is bypassed. */
  private async askNode(rejectedRevision: string | undefined): Promise<LoadResponse__Output | undefined> {
    const { scope, lookup } = this;
    const waitMs = Math.min(NODE_WAIT_MS_MAX, Math.floor(scope.cluster.settings.outageTimeoutMs / 3));
    const load = loads.load(lookup.key, { waitMs, rejectedRevision });
    this.askedAt = performance.now();
    try {
      return await scope.ask(lookup, (options) => scope.cluster.submit(load, options));
    } catch (caught) {
      const error = caught as HoldfastError;
      if (error.reason !== "WRONG_TYPE" || scope.hasWriteBehind(lookup.key)) throw error;
      scope.warn(`${this.loggedValue} is not cached: ${error.message}`);
      return undefined;
    }
  }

  private async hitOf({
    state,
    value = NO_BYTES,
    revision,
  }: LoadResponse__Output): Promise<{ value: Row } | undefined> {
    const decoded = state === "STATE_VALUE" ? this.decode(value) : undefined;
    if (decoded?.value !== undefined) return { value };
    if (!decoded && (state !== "STATE_ABSENT" || this.wanted.absent)) return undefined;
    return this.absences.read(this.lookup, BigInt(revision));
  }

  private decode(data: Buffer): { value: unknown } | undefined {
    try {
      return { value: this.scope.decode(this.wanted.codec, data) };
    } catch (error) {
      // The message of JSON.parse would quote the value.
      const why = error instanceof InexactError ? error.message : (error as Error)?.name;
      this.scope.warn(`${this.loggedValue} cannot be decoded (${why}), so it is loaded again`);
      return undefined;
    }
  }

  /** Waits for a slot, unless it is inside another load, which may hold the last one. */
  private loadWithoutTicket(): Promise<Row> {
    this.lookup.isBypassed = true;
    const load = () => this.runLoader(this.scope.hasWriteBehind(this.lookup.key) ? this.askedAt : performance.now());
    return enclosingLoads().length ? load() : this.slots.run(load);
  }

  private runLoader(currentAt: number): Promise<Row> {
    const { scope, wanted } = this;
    const { cluster } = scope;
    this.currentAt = currentAt;
    const load = async () => {
      const row = await wanted.loader.call(undefined);
      if (row == null) return row as Absence;
      return scope.encodeLoaded(this.lookup.key, wanted.codec, row) ?? new Uncached(row);
    };
    return cluster.telemetry.observeLoader(scope.label, () => enclose({ cluster, key: this.lookup.key }, load));
  }

  private async loadAndFill(ticket: string): Promise<Row> {
    const stopRenewing = this.keepClaim(ticket);
    let result: FillRequest = GIVE_UP;
    try {
      const data = await this.runLoader(this.askedAt);
      result = await this.resultOf(data);
      return data;
    } finally {
      // A stored value shows that no invalidation was confirmed before it was sent.
      const sentAt = performance.now();
      if (await this.store({ ...result, ticket })) this.currentAt = sentAt;
      stopRenewing();
    }
  }

  /** Renews the claim until it is lost, or the function that it returns is called. */
  private keepClaim(ticket: string): () => void {
    const timer = setInterval(async () => {
      const isHeld = await this.fill({ ticket, renew: true }).catch(() => !this.scope.cluster.isClosed);
      if (!isHeld) clearInterval(timer);
    }, RENEW_EVERY_MS).unref();
    return () => clearInterval(timer);
  }

  private async resultOf(data: Row): Promise<FillRequest> {
    const { scope, wanted } = this;
    const ttlMs = wanted.ttlMs ?? scope.ttlMs;
    const jitter = wanted.ttlMs ? 0 : scope.options.jitter;
    if (data instanceof Uncached) return GIVE_UP;
    if (scope.cluster.invalidations.covers(this.lookup.key)) return GIVE_UP; // The row may be old.
    if (!data) {
      const { absentTtlMs = Math.min(ABSENT_TTL_MS, ttlMs) } = scope.options;
      const result = wanted.absent ? { value: wanted.absent, jitter: 0 } : { absent: true };
      const shortTtlMs = Math.min(absentTtlMs, wanted.ttlMs ?? Infinity);
      const isNoted = shortTtlMs && (await this.absences.note(this.lookup.key, data, shortTtlMs));
      return isNoted ? { ...result, ttlMs: shortTtlMs } : GIVE_UP;
    }
    if (data.length <= VALUE_BYTES_MAX) return { value: data, ttlMs, jitter };
    scope.warn(`${this.loggedValue} is not cached, because its ${data.length} bytes exceed 1 MiB: cache its parts`);
    return GIVE_UP;
  }

  /** Returns whether the result was stored. In an outage the call outlives its caller, because others wait for it. */
  private store(request: FillRequest): Promise<boolean> {
    const call = this.fill(request);
    call.catch(({ reason, message }: HoldfastError) => {
      if (!mayPass(reason)) this.scope.warn(`${this.loggedValue} is not cached: ${message}`);
    });
    return this.scope.cluster.outages.waitFor(this.lookup.key, call).catch(() => false);
  }

  private async fill(request: FillRequest): Promise<boolean> {
    return this.scope.cluster.submit(loads.fill(this.lookup.key, request), { isBackground: request.renew });
  }
}
