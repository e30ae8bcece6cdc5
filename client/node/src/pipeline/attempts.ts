// The rules of retries: whether another attempt follows, when, and which error covers all attempts.
import { type Failure, type HoldfastError, type Reason, toError } from "../errors";

const CAUSE = 3;
const SYMPTOM = 2;
const NO_ANSWER = 1;
/** The failures that may pass, and how much each tells the caller. */
const TELLS: Partial<Record<Reason, number>> = {
  NO_QUORUM: CAUSE,
  DISK_FULL: CAUSE,
  BUSY: CAUSE,
  LAGGING: CAUSE,
  NOT_LEADER: SYMPTOM,
  LEADERSHIP_LOST: SYMPTOM,
  WRONG_SHARD: NO_ANSWER,
  STOPPED: NO_ANSWER,
  DEADLINE: NO_ANSWER,
};
const BACKOFF_MS_MAX = 100;
/** A shorter attempt would only turn a refusal into an unknown outcome. */
const LAST_ATTEMPT_MS = 50;
const FIRST_ATTEMPT_MS = 500;

/** Whether this is about the state of the cluster, so that the same call may succeed later. */
export function mayPass(reason: Reason): boolean {
  return TELLS[reason] !== undefined;
}

/** The pause after so many failures in a row. */
export function backoffMs(failures: number, failure?: Failure): number {
  const pauseMs = Math.max(failure?.retryAfterMs ?? 0, Math.min(BACKOFF_MS_MAX, 2 ** (failures + 1)));
  return pauseMs * (1 + Math.random() / 2);
}

/** The attempts of one call. Times are values of performance.now(). */
export class Attempts {
  readonly deadline: number;
  failures = 0;
  /** An attempt may have taken effect. */
  isInDoubt = false;
  private mostTelling: Failure | undefined = undefined;
  private rank = 0;

  constructor(
    readonly began: number,
    readonly timeoutMs: number,
  ) {
    this.deadline = began + timeoutMs;
  }

  /** By then a node must answer, so that its reason reaches the caller. No retry starts later. */
  get answerBy(): number {
    return this.deadline - Math.min(LAST_ATTEMPT_MS, this.timeoutMs / 10);
  }

  /** A first attempt needs more time, but at most a tenth of the call's. */
  get sendBy(): number {
    return this.failures ? this.answerBy : this.deadline - Math.min(FIRST_ATTEMPT_MS, this.timeoutMs / 10);
  }

  /** Of a failure that leads to a retry, or that only says that the time is over. */
  record(failure: Failure, isWrite: boolean): void {
    const leavesDoubt = isWrite && failure.outcome === "UNKNOWN";
    const rank = Math.max(TELLS[failure.reason] ?? NO_ANSWER, leavesDoubt ? SYMPTOM : NO_ANSWER);
    this.failures++;
    this.isInDoubt ||= leavesDoubt;
    if (rank >= this.rank) {
      this.rank = rank;
      this.mostTelling = failure;
    }
  }

  /** Of a failure that the caller gets, whatever came before. */
  recordFinal(failure: Failure, isWrite: boolean): void {
    this.record(failure, isWrite);
    this.mostTelling = failure;
  }

  /** The first retry repairs the cause by going elsewhere, unless the node is only busy. */
  pauseMs(failure: Failure): number {
    return this.failures === 1 && failure.reason !== "BUSY" ? 0 : backoffMs(this.failures, failure);
  }

  /** The most telling failure. It is REFUSED only if every attempt was. */
  error(): HoldfastError {
    return toError(this.mostTelling as Failure, this.isInDoubt ? "UNKNOWN" : "REFUSED");
  }
}
