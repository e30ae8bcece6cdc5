// Answers BOUNDED reads from memory. docs/internals/caching.md explains the rules.
//
// Invariant: each entry was read while the present watch of its prefix was in place, so that watch's proof covers it.
import { LRUCache } from "lru-cache";
import { awaitsValue } from "../caching/markers";
import type { GuardedCore } from "../caching/outages";
import type { Failure } from "../errors";
import type { Event__Output } from "../generated/holdfast/v1/Event";
import { type Operation, type Read, type SubmitOptions, VIEW_NUMBERS, type View } from "../pipeline/call";
import type { NearSettings } from "../settings";
import { LEVEL_NUMBERS, Result } from "../wire/frames";
import { type Binary, detached, NO_BYTES } from "../wire/protobuf";
import { HitReports } from "./hit-reports";
import { type Moment, msSince, now } from "./moments";
import { NearWatch } from "./near-watch";

/** The memory around a key and its value. */
const ENTRY_BYTES = 640;

type Content = Pick<Result, "value" | "revision" | "ttlMs" | "document">;

interface Entry extends Readonly<Content> {
  /** The content was current at this time. */
  readonly readAt: Moment;
  readonly sizeBytes: number;
  reportedIn: number;
}

/** An entry is filed under one digit for its view, followed by its key. */
function idOf(key: Binary, view: View = "PLAIN"): string {
  return VIEW_NUMBERS[view] + key;
}

function isMirrorBehind({ reason, field }: Failure): boolean {
  return reason === "LAGGING" && field === "mirror";
}

export class NearCache {
  hits = 0;
  misses = 0;
  readonly watches: NearWatch[];
  private readonly entries: LRUCache<string, Entry>;
  /** The running read of each entry, unless a change has overlapped it. */
  private readonly reads = new Map<string, Read>();
  private readonly reports = new HitReports();

  constructor(
    private readonly cluster: GuardedCore,
    readonly settings: NearSettings,
  ) {
    this.watches = settings.prefixes.map((prefix) => new NearWatch(cluster, this, prefix));
    this.entries = new LRUCache({ maxSize: settings.maxBytes, sizeCalculation: (entry) => entry.sizeBytes });
  }

  get sizeBytes(): number {
    return this.entries.calculatedSize;
  }

  start(): void {
    for (const watch of this.watches) void watch.run();
    void this.reports.run(this.cluster);
  }

  reset(): void {
    for (const watch of this.watches) watch.reset();
  }

  watchOf(key: Binary): NearWatch | undefined {
    return this.watches.find(({ prefix }) => key.startsWith(prefix));
  }

  // ---- reads ----

  serves(operation: Operation): operation is Read {
    const { level, boundMs, key } = operation as Read;
    return level === "BOUNDED" && boundMs !== undefined && this.watchOf(key) !== undefined;
  }

  async read(read: Read, options: SubmitOptions): Promise<Result> {
    return this.hit(read) ?? this.fetch(read, options);
  }

  /** Returns a copy of the entry, if it is proven to be within the bound. */
  hit({ key, view, boundMs = 0 }: Read): Result | undefined {
    const entry = this.entries.get(idOf(key, view));
    const heldMs = entry ? Math.ceil(msSince(entry.readAt)) : Infinity;
    const isFresh = heldMs < boundMs || (this.watchOf(key) as NearWatch).proofAgeMs < boundMs;
    if (!entry || !isFresh || (entry.ttlMs && heldMs >= entry.ttlMs)) {
      this.misses++;
      return undefined;
    }
    this.hits++;
    if (entry.revision) this.reports.add(key, entry); // Nodes evict neither devices nor missing keys.
    const result = new Result();
    result.value = entry.value && Buffer.from(entry.value);
    result.revision = entry.revision;
    result.ttlMs = entry.ttlMs && entry.ttlMs - heldMs;
    result.document = entry.document; // Its settings are text, which is parsed for each caller.
    return result;
  }

  /** Makes a linearizable read after a miss, and keeps its result if nothing has overlapped it. */
  async fetch(bounded: Read, options: SubmitOptions): Promise<Result> {
    const read = bounded.asLinearizable();
    const id = idOf(read.key, read.view);
    if (this.watchOf(read.key)?.isInPlace && !this.reads.has(id)) this.reads.set(id, read);
    const sentAt = now();
    try {
      const result = await this.cluster.send(read, options);
      if (result.level <= LEVEL_NUMBERS.LINEARIZABLE) {
        if (this.reads.get(id) === read) this.keep(id, result, sentAt);
        return result;
      }
    } finally {
      if (this.reads.get(id) === read) this.reads.delete(id);
    }
    // A mirror's watch proves nothing about the primary, so the node must check the bound.
    return this.cluster.send(bounded, { ...options, isFinal: isMirrorBehind });
  }

  // ---- changes ----

  applyEvent(event: Event__Output): void {
    const key = event.key.toString("latin1");
    const held = this.overlap(key, Boolean(event.sameSettings));
    const revision = BigInt(event.revision);
    if (!held || held.revision >= revision) return;
    const hasLastingValue = this.settings.receiveValues && event.kind === "KIND_PUT" && !Number(event.deadlineMs);
    this.replace(key, held, hasLastingValue ? (event.value ?? NO_BYTES) : undefined, revision);
  }

  /** Applies a write of this client when it has ended, before its caller learns of that. */
  async followWrite<Value>(write: Operation<Value>, ending: Promise<Value>): Promise<Value> {
    let result: Value | undefined;
    try {
      result = await ending;
      return result;
    } finally {
      const { key = "", orderedKeys, deletedPrefix } = write;
      const value = write.lastingValue?.();
      const desiredRevision = result === undefined ? undefined : write.desiredRevision?.(result);
      if (deletedPrefix !== undefined) this.forgetPrefix(deletedPrefix);
      else if (value && result instanceof Result) this.applyPut(key, value, result.revision);
      else if (desiredRevision) this.applyReport(key, desiredRevision);
      else for (const written of orderedKeys.length ? orderedKeys : [key]) this.forget(written);
    }
  }

  forgetPrefix(prefix: Binary): void {
    for (const id of [...this.reads.keys(), ...this.entries.keys()]) if (id.startsWith(prefix, 1)) this.drop(id);
  }

  private forget(key: Binary): void {
    if (this.overlap(key)) this.drop(idOf(key));
  }

  /** Removes all that is held of a device, except settings with the revision that the report has found. */
  private applyReport(key: Binary, desiredRevision: bigint): void {
    const held = this.entries.peek(idOf(key, "DESIRED"))?.document?.desired;
    this.overlap(key, BigInt(held?.revision ?? 0) === desiredRevision);
    this.drop(idOf(key));
  }

  /** If an older value is still held, the watch has reported no later change. */
  private applyPut(key: Binary, value: Buffer, revision: bigint): void {
    const held = this.overlap(key);
    if (!held || (held.revision === revision && held.value?.equals(value))) return;
    this.replace(key, held, held.revision < revision ? value : undefined, revision);
  }

  /** Removes the entry if there is no value. A missing key has no revision, so the value may be older than its read. */
  private replace(key: Binary, held: Entry, value: Buffer | undefined, revision: bigint): void {
    if (value && held.revision) this.keep(idOf(key), { value, revision, ttlMs: 0, document: null }, held.readAt);
    else this.drop(idOf(key));
  }

  /**
   * Spoils the running reads of a key, and removes its documents, but not its settings if they stay the same.
   * Returns the entry of its value.
   */
  private overlap(key: Binary, hasSameSettings = false): Entry | undefined {
    if (!hasSameSettings) this.drop(idOf(key, "DESIRED"));
    this.drop(idOf(key, "VALUES"));
    this.reads.delete(idOf(key));
    return this.entries.peek(idOf(key));
  }

  private drop(id: string): void {
    this.reads.delete(id);
    this.entries.delete(id);
  }

  private keep(id: string, { value, revision, ttlMs, document }: Content, readAt: Moment): void {
    if (awaitsValue(value)) {
      this.drop(id);
      return;
    }
    const contentBytes = document ? ENTRY_BYTES + Buffer.byteLength(JSON.stringify(document)) : (value?.length ?? 0);
    const sizeBytes = ENTRY_BYTES + id.length + contentBytes;
    const reportedIn = this.reports.round;
    this.entries.set(id, { value: value && detached(value), revision, ttlMs, document, readAt, sizeBytes, reportedIn });
  }
}
