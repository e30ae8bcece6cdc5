// Decides when a silent node gets a ping, and when it is given up. One instance serves the successive links to an address.
//
// Its times are those in which the event loop could have heard the node, so a pause of this process is no silence.

const CONNECT_STEP_MS = 2000;
const CONNECT_STEP_MS_MAX = 16_000;
const PONG_WAIT_MS = 500;
const PONG_WAIT_ROUND_TRIPS = 4;
/** After so long without a late answer, earlier losses are forgotten. */
const CALM_MS = 10_000;

export type Verdict = "wait" | "ping" | "give up";

export class Liveness {
  private silentMs = 0;
  /** Undefined: no ping is unanswered. */
  private pingAgeMs: number | undefined;
  private calmMs = 0;
  private losses = 0;
  private connectTimeouts = 0;
  /** The shortest one on the present link. */
  private roundTripMs = Infinity;

  heard(): void {
    this.silentMs = 0;
    this.pingAgeMs = undefined;
  }

  /** A link has got its welcome. Its round trip takes at most so long. */
  connected(roundTripMs: number): void {
    this.connectTimeouts = 0;
    this.roundTripMs = roundTripMs;
  }

  noteRoundTrip(roundTripMs: number): void {
    this.roundTripMs = Math.min(this.roundTripMs, roundTripMs);
  }

  /** Each step of the handshake has its own time, so a slow link connects at the first attempt. */
  checkHandshake(elapsedMs: number): Verdict {
    this.silentMs += elapsedMs;
    if (this.silentMs < Math.min(CONNECT_STEP_MS_MAX, CONNECT_STEP_MS * 2 ** this.connectTimeouts)) return "wait";
    this.connectTimeouts++;
    return "give up";
  }

  /** pingAfterMs: Infinity if nothing is expected of the node. */
  check(elapsedMs: number, pingAfterMs: number): Verdict {
    this.calmMs += elapsedMs;
    if (this.calmMs > CALM_MS) this.losses = 0;
    if (this.pingAgeMs === undefined) {
      this.silentMs = pingAfterMs === Infinity ? 0 : this.silentMs + elapsedMs;
      if (this.silentMs < pingAfterMs) return "wait";
      this.pingAgeMs = 0;
      return "ping";
    }
    this.pingAgeMs += elapsedMs;
    const usualWaitMs = Math.max(PONG_WAIT_MS, PONG_WAIT_ROUND_TRIPS * this.roundTripMs);
    if (this.pingAgeMs < usualWaitMs) return "wait";
    this.calmMs = 0;
    if (this.pingAgeMs < usualWaitMs * 2 ** this.losses) return "wait";
    this.losses++;
    return "give up";
  }
}
