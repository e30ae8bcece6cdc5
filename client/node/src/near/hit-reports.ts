// Reads some of the near cache's hits from the cluster, so that nodes do not evict popular keys as unused.
import type { GuardedCore } from "../caching/outages";
import * as keys from "../operations/keys";
import { pause } from "../timers";
import type { Binary } from "../wire/protobuf";

const ROUND_MS = 2000;
const ROUND_BYTES_MAX = 128 * 1024;
/** This leaves room for the other keys. */
const ROUNDS_BETWEEN_REPORTS = 5;
/** Reports count against a rate limit, so they get no time for a retry, and pause after a failure. */
const REPORT = { timeoutMs: 200, isBackground: true };
const BACKOFF_MS = 30_000;

export class HitReports {
  round = 0;
  private roomBytes = 0;
  private readonly due: Binary[] = [];

  add(key: Binary, entry: { readonly sizeBytes: number; reportedIn: number }): void {
    if (this.round < entry.reportedIn + ROUNDS_BETWEEN_REPORTS || this.roomBytes <= 0) return;
    entry.reportedIn = this.round;
    this.roomBytes -= entry.sizeBytes;
    this.due.push(key);
  }

  /** Runs until the client is closed, and never rejects. */
  async run(cluster: GuardedCore): Promise<void> {
    while (!cluster.isClosed) {
      await pause(ROUND_MS);
      const due = this.due.splice(0);
      if (cluster.outages.wasThrottledWithin(BACKOFF_MS)) continue;
      const reads = due.map(async (key) => cluster.send(keys.get(key, { level: "ANY" }), REPORT));
      await Promise.all(reads).catch(() => pause(BACKOFF_MS));
      this.round++;
      this.roomBytes = ROUND_BYTES_MAX;
    }
  }
}
