// Passes the changes of one prefix to the near cache, and knows until when they are proven to be complete.
import type { Core } from "../core";
import type { Event__Output } from "../generated/holdfast/v1/Event";
import type { WatchPrefixRequest } from "../generated/holdfast/v1/WatchPrefixRequest";
import { prefixSubject } from "../key-watch";
import type { NearSettings } from "../settings";
import { pause } from "../timers";
import { Watch } from "../watching";
import { type Binary, toBuffer } from "../wire/protobuf";
import { after, type Moment, msSince, NEVER, now } from "./moments";

/** Allows for a node's clock that runs faster than ours by 0.1 %, the most that two slewing NTP daemons cause. */
const PROVEN_SHARE = 0.999;
/** A call is replaced after this time, so that the allowance stays small. */
const CALL_MS_MAX = 60_000;
/** If its proofs are older than usual, it is replaced sooner: it may have arrived late, or its node may be behind. */
const CALL_MS_MIN = 5000;
const USUAL_PROOF_AGE_MS = 750;
const PAUSE_MS_MIN = 100;
const PAUSE_MS_MAX = 5000;

/** What a watch needs from the near cache. */
interface WatchedCache {
  readonly settings: NearSettings;
  applyEvent(event: Event__Output): void;
  forgetPrefix(prefix: Binary): void;
}

export class NearWatch {
  /** Whether every later change will arrive, so that the result of a read may be kept. */
  isInPlace = false;
  /** The prefix as text. */
  readonly label: string;
  private provenAt = NEVER;

  constructor(
    private readonly cluster: Core,
    private readonly cache: WatchedCache,
    readonly prefix: Binary,
  ) {
    this.label = toBuffer(prefix).toString();
  }

  /** Infinity while there is no proof. */
  get proofAgeMs(): number {
    return msSince(this.provenAt);
  }

  /** Empties the prefix, and keeps nothing until a new watch is in place. */
  reset(): void {
    this.isInPlace = false;
    this.provenAt = NEVER;
    this.cache.forgetPrefix(this.prefix);
  }

  /** Runs until the client is closed, and never rejects. */
  async run(): Promise<void> {
    const { cluster } = this;
    for (let failures = 0; !cluster.isClosed; failures++) {
      const began = now();
      const problem = await this.follow().catch((error: Error) => error.message);
      this.reset();
      if (cluster.isClosed) return;
      if (msSince(began) > CALL_MS_MAX) failures = 0;
      if (!failures) {
        cluster.settings.log(
          "warn",
          `the near cache of "${this.label}" is not used until its watch starts again: ${problem}`,
        );
      }
      await pause(Math.min(PAUSE_MS_MAX, PAUSE_MS_MIN * 2 ** failures) * (1 - Math.random() / 2));
    }
  }

  /** Watches from now on, until there is a gap or a refusal. Returns or throws the reason. */
  private async follow(): Promise<string> {
    const { cluster, cache } = this;
    const { session } = cluster;
    const request: WatchPrefixRequest = {
      namespace: session.namespace,
      prefix: toBuffer(this.prefix),
      keysOnly: !cache.settings.receiveValues,
      withProofs: true,
    };
    let sentAt = NEVER;
    let generation = 0;
    const resuming = prefixSubject(request);
    const subject: typeof resuming = {
      ...resuming,
      request() {
        sentAt = now();
        if (!request.point) generation = session.generation;
        return resuming.request();
      },
      standing: () => "started",
    };
    while (!cluster.isClosed) {
      const options = { isBackground: true, timeoutMs: this.isInPlace ? Infinity : undefined };
      for await (const { events, provenMs } of new Watch(cluster, subject, options).responses()) {
        if (generation !== session.generation) return "the cluster was replaced";
        this.isInPlace = true;
        for (const event of events) cache.applyEvent(event);
        if (!this.takeProof(sentAt, Number(provenMs))) break;
      }
    }
    return "the client is closed";
  }

  /** Returns whether the call may go on. */
  private takeProof(sentAt: Moment, provenMs: number): boolean {
    const provenAt = after(sentAt, provenMs * PROVEN_SHARE);
    if (msSince(provenAt) < 0) return false; // The clocks have drifted apart by more than the allowance.
    if (provenMs) this.provenAt = provenAt;
    return msSince(sentAt) < (this.proofAgeMs < USUAL_PROOF_AGE_MS ? CALL_MS_MAX : CALL_MS_MIN);
  }
}
