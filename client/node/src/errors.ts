// The error that calls end with, and the failures of single attempts.
import type { Error__Output } from "./generated/holdfast/v1/Error";

/** The name of a protobuf enum value without the name of its enum. */
export type Unprefixed<Name> = Name extends `${string}_${infer Rest}` ? Rest : never;
/** Why a call has failed. types.proto describes each reason. */
export type Reason = Unprefixed<Error__Output["reason"]>;
/** REFUSED: no attempt has an effect. UNKNOWN: one may have. */
export type Outcome = "REFUSED" | "UNKNOWN";

/** Every failure of this package. */
export class HoldfastError extends Error {
  override name = "HoldfastError";
  /** The invalid field, or the limit that was reached. */
  field = "";
  /** With BUSY: how long the node asks to wait. 0: it names no time. */
  retryAfterMs = 0;
  /** With CONDITION_FAILED: the key's revision, or after `ifVersion` the version. 0n if it does not exist. */
  declare revision?: bigint;

  constructor(
    readonly reason: Reason,
    message: string,
    public outcome: Outcome = "REFUSED",
  ) {
    super(`${reason}: ${message}`);
    // Jest's workers and some loggers serialise the enumerable properties of an error, and fail at a bigint.
    Object.defineProperty(this, "revision", { writable: true, configurable: true });
  }

  /** For `JSON.stringify`, which takes no bigint: the revision is a string. */
  toJSON() {
    const { name, message, reason, outcome, field, retryAfterMs } = this;
    return { name, message, reason, outcome, field, retryAfterMs, revision: this.revision?.toString() };
  }
}

/**
 * The cluster has not confirmed an invalidation. The client retries it, and bypasses the key until it has succeeded.
 * Meanwhile, other processes may still read the old value.
 */
export class InvalidationPendingError extends HoldfastError {
  override name = "InvalidationPendingError";

  constructor(cause: HoldfastError) {
    super(cause.reason, `the invalidation is not confirmed, and will be retried (${cause.message})`, "UNKNOWN");
    this.cause = cause;
  }
}

/** Why an attempt has failed. Unlike an Error it costs no stack trace, and many calls may share it. */
export interface Failure {
  readonly reason: Reason;
  readonly outcome: Outcome;
  readonly message: string;
  readonly field?: string;
  readonly retryAfterMs?: number;
  readonly revision?: bigint;
}

export const CLOSED = refusal("STOPPED", "the client is closed: connect again");

export function refusal(reason: Reason, message: string): Failure {
  return { reason, outcome: "REFUSED", message };
}

/** A failure after which the node may have received the request. */
export function noAnswer(reason: Reason, message: string): Failure {
  return { reason, outcome: "UNKNOWN", message };
}

export function isOfRateLimit({ reason, field }: Failure): boolean {
  return reason === "BUSY" && Boolean(field?.startsWith("limits."));
}

/** Whether the cluster's release cannot serve the call. */
export function isUnimplemented({ field }: Failure): boolean {
  return field === "method";
}

export function toError(failure: Failure, outcome = failure.outcome): HoldfastError {
  const error = new HoldfastError(failure.reason, failure.message, outcome);
  error.field = failure.field ?? "";
  error.retryAfterMs = failure.retryAfterMs ?? 0;
  error.revision = failure.revision;
  return error;
}

export function unprefixed<Name extends string>(name: Name): Unprefixed<Name> {
  return `${name}`.replace(/^[A-Z]+_/, "") as Unprefixed<Name>;
}
