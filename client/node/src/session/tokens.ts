// What a client has seen, so that its SESSION reads never go back in time. See docs/internals/clients.md.
//
// What nodes have told it is true. What it has imported is only claimed, and is kept apart until a linearizable read
// makes it needless. So a false token costs one slow read.
import { HoldfastError } from "../errors";
import { decodeToken, encodeToken, type Origin, type Token } from "../wire/messages";
import { NO_BYTES } from "../wire/protobuf";
import { type Entry, intersection, Positions, type Range } from "./positions";

/** Of a token that a node accepts. */
const ENTRIES_MAX = 1024;
/** More than a namespace, a hash and a key have together. */
const POSITION_BYTES_MAX = 1200;
const UNKNOWN_ORIGIN: Origin = { clusterId: "", incarnation: "0" };

export function isForeign(one: Origin, other: Origin): boolean {
  const differ = (a: string, b: string, unknown: string) => a !== b && a !== unknown && b !== unknown;
  return differ(one.clusterId, other.clusterId, "") || differ(one.incarnation, other.incarnation, "0");
}

function isDamaged({ start, end, group, index }: Entry): boolean {
  const hasRange = start < end && Math.max(start.length, end.length) <= POSITION_BYTES_MAX;
  return !hasRange || group < 1 || !Number.isSafeInteger(group) || !Number.isSafeInteger(index);
}

export class Tokens {
  /** Counts claims. A read notes it when it is sent, to tell which claims are older. */
  claimCount = 0;
  private readonly seen = new Positions();
  private readonly claimed = new Positions();
  /** Ranges of which the client has learned something without a token. */
  private readonly unproven = new Positions();
  /** For the ranges in `claimed` and `unproven`: as `index`, the number of the latest claim. */
  private readonly claimNumbers = new Positions();
  private highestSeenGroup = 0;
  private highestClaimedGroup = 0;
  private origin = UNKNOWN_ORIGIN;
  /** Whether a node has named the cluster, and not only an imported token. */
  private isOriginConfirmed = false;
  private hasRefutedImport = false;
  private hasDroppedClaims = false;

  constructor(private readonly namespace: Range) {}

  /** The latest group of the namespace that any token has named. */
  get highestGroup(): number {
    return Math.max(this.highestSeenGroup, this.highestClaimedGroup);
  }

  /** A node has named the cluster. Everything of another cluster is dropped. */
  confirmOrigin(origin: Origin): void {
    if (this.isOfAnotherCluster(origin)) {
      this.hasRefutedImport = !this.isOriginConfirmed; // otherwise the cluster was created again
      for (const positions of [this.seen, this.claimed, this.unproven, this.claimNumbers]) positions.clear();
      this.highestSeenGroup = 0;
      this.highestClaimedGroup = 0;
      this.hasDroppedClaims = false;
    }
    this.origin = origin;
    this.isOriginConfirmed = true;
  }

  isOfAnotherCluster(origin: Origin): boolean {
    return isForeign(origin, this.origin);
  }

  /** True once, after an imported token has turned out to be of another cluster. */
  takeRefutation(): boolean {
    const isRefuted = this.hasRefutedImport;
    this.hasRefutedImport = false;
    return isRefuted;
  }

  see(entry: Entry): void {
    this.seen.raise(entry);
    this.highestSeenGroup = Math.max(this.highestSeenGroup, entry.group);
  }

  seeWithoutToken(range: Range): void {
    this.unproven.raise({ start: range.start, end: range.end, group: 0, index: 0 });
    this.noteClaim(range);
  }

  /** A linearizable read of this range, sent at this `claimCount`, has been answered and its token merged. */
  dropClaims(range: Range, claimCountAtSend: number): void {
    if (!this.claimNumbers.size) return;
    for (const claim of this.claimNumbers.overlapping(range)) {
      if (claim.index > claimCountAtSend) continue;
      const proven = intersection(claim, range);
      for (const positions of [this.claimed, this.unproven, this.claimNumbers]) positions.remove(proven);
    }
    if (!this.claimed.overlapping(this.namespace).length) this.highestClaimedGroup = 0;
    if (!this.unproven.size) this.hasDroppedClaims = false;
  }

  hasClaims(range: Range): boolean {
    return this.claimed.overlapping(range).length > 0;
  }

  /** Whether no token can say what the client has seen of the range. */
  isUnproven(range: Range): boolean {
    return this.unproven.size > 0 && this.unproven.overlapping(range).length > 0;
  }

  /** The token for SESSION reads of these ranges. Undefined: it would be too large, so they must be linearizable. */
  forReads(ranges: Iterable<Range>): Buffer | undefined {
    const covering = new Set<Entry>();
    for (const range of ranges) {
      for (const entry of this.seen.overlapping(range)) covering.add(entry);
      for (const entry of this.claimed.overlapping(range)) covering.add(entry);
    }
    return this.encode(covering);
  }

  export(): Buffer {
    if (!this.origin.clusterId) return NO_BYTES;
    const token = this.hasDroppedClaims ? undefined : this.encode([...this.seen.entries, ...this.claimed.entries]);
    if (!token) throw new HoldfastError("BAD_TOKEN", `the session has over ${ENTRIES_MAX} ranges: connect again`);
    return token;
  }

  import(bytes: Buffer): void {
    if (!bytes.length) return;
    const token = this.checked(bytes);
    if (!this.isOriginConfirmed && this.origin.incarnation === "0") {
      this.origin = { clusterId: token.clusterId, incarnation: token.incarnation };
    }
    for (const entry of token.entries) {
      if (!this.seen.includes(entry)) this.claim(entry);
    }
  }

  private checked(bytes: Buffer): Token {
    try {
      const token = decodeToken(bytes);
      if (!token.clusterId || token.entries.some(isDamaged)) throw new Error("it is damaged");
      if (this.isOfAnotherCluster(token)) {
        throw new Error(`it is of cluster ${token.clusterId}, incarnation ${token.incarnation}`);
      }
      return token;
    } catch (error) {
      throw new HoldfastError("BAD_TOKEN", `this is not a session token of this cluster: ${(error as Error).message}`);
    }
  }

  private claim(entry: Entry): void {
    this.claimed.raise(entry);
    this.noteClaim(entry);
    if (entry.start < this.namespace.end && entry.end > this.namespace.start) {
      this.highestClaimedGroup = Math.max(this.highestClaimedGroup, entry.group);
    }
    if (Math.max(this.claimed.size, this.claimNumbers.size) > ENTRIES_MAX) {
      // Linearizable reads satisfy every true claim.
      this.claimed.clear();
      this.claimNumbers.clear();
      this.seeWithoutToken(this.namespace);
      this.hasDroppedClaims = true;
    }
  }

  private noteClaim({ start, end }: Range): void {
    this.claimNumbers.raise({ start, end, group: 0, index: ++this.claimCount });
  }

  private encode(entries: Iterable<Entry>): Buffer | undefined {
    const merged = new Positions();
    for (const entry of entries) merged.raise(entry);
    return merged.size <= ENTRIES_MAX ? encodeToken({ ...this.origin, entries: merged.entries }) : undefined;
  }
}
