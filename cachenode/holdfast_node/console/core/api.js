// The client of the public API: the Connect protocol with JSON, to the node that served the page.
// Messages follow protobuf's JSON mapping: camelCase names, 64-bit numbers as strings, bytes as base64.
import { isUnlocked, refusal, token } from "./session.js";

// A read that times out is repeated by the next poll. A change is sent once, so it gets far more time.
const READ_TIMEOUT_MS = 5000;
const CHANGE_TIMEOUT_MS = 60_000;
// The node gets this long after the deadline to say why it has no answer.
const GRACE_MS = 1500;
const PASSING = new Set(["unreachable", "unavailable", "deadline_exceeded", "resource_exhausted"]);
// Without an outcome from the node, these codes do not say whether the call has run. A proxy may send them, too.
const UNDECIDED = new Set(["unreachable", "unavailable", "deadline_exceeded", "canceled", "unknown", "internal"]);

/**
 * A failed call. `code` is that of Connect, such as "not_found", or "unreachable" if the node has not answered.
 * `reason` is a Reason without its prefix, such as "NO_QUORUM", or empty. `detail` is the holdfast.v1.Error.
 */
export class ApiError extends Error {
  constructor(code, message, detail = {}) {
    const reason = (detail.reason ?? "").replace("REASON_", "");
    super(reason && message.startsWith(`${reason}: `) ? message.slice(reason.length + 2) : message);
    this.code = code;
    this.detail = detail;
    this.reason = reason;
  }

  /** Whether the same call may succeed later. */
  get isPassing() {
    return PASSING.has(this.code);
  }

  /** Whether a change may have taken effect in spite of the error. */
  get isOutcomeUnknown() {
    if (this.detail.outcome) return this.detail.outcome === "OUTCOME_UNKNOWN";
    return UNDECIDED.has(this.code);
  }
}

/** The error of a change that was not sent. */
export const refused = (code, message) => new ApiError(code, message, { outcome: "OUTCOME_REFUSED" });

const unreachable = () => new ApiError("unreachable", `The node at ${location.host} does not answer.`);

function unreachableByProxy(status) {
  const message = `The proxy at ${location.host} gets no answer from a node (HTTP status ${status}).`;
  return Object.assign(new ApiError("unreachable", message), { isFromProxy: true });
}

async function errorOf(response) {
  const type = response.headers.get("Content-Type") ?? "";
  const body = type.startsWith("application/json") ? await response.json() : null;
  if (typeof body?.code === "string") {
    const detail = body.details?.find((each) => each.type === "holdfast.v1.Error")?.debug;
    return new ApiError(body.code, body.message || body.code, detail);
  }
  // A proxy has answered in place of the node, or the node does not serve JSON and says why.
  if (response.status >= 502) return unreachableByProxy(response.status);
  const why = type.startsWith("text/plain") ? `: ${(await response.text()).trim()}` : ".";
  return new ApiError("unknown", `${location.host} answered with HTTP status ${response.status}${why}`);
}

async function post(method, body, { signal, timeoutMs = READ_TIMEOUT_MS, secret, idempotencyKey }) {
  const ending = new AbortController();
  const end = () => ending.abort();
  const timer = setTimeout(end, timeoutMs + GRACE_MS);
  signal?.addEventListener("abort", end);
  const headers = {
    "Content-Type": "application/json",
    "Connect-Protocol-Version": "1",
    "Connect-Timeout-Ms": String(timeoutMs),
    ...(secret && { Authorization: `Bearer ${secret}` }),
    ...(idempotencyKey && { "Idempotency-Key": idempotencyKey }),
  };
  try {
    signal?.throwIfAborted();
    const response = await fetch(`holdfast.v1.${method}`, { method: "POST", headers, body, signal: ending.signal });
    if (!response.ok) throw await errorOf(response);
    return await response.json();
  } catch (error) {
    throw error instanceof ApiError ? error : unreachable();
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", end);
  }
}

/**
 * Calls a method that only reads, such as "Placement/ListNodes". Returns its response or throws an ApiError.
 * Options: `signal`, `timeoutMs`, and `secret` to try another token. A refusal of the session's token brings up the
 * login, and that token is not sent again.
 */
export async function call(method, request = {}, options = {}) {
  const body = JSON.stringify(request);
  if (options.secret) return await post(method, body, options);
  if (refusal.value) throw refusal.value;
  const secret = token.value;
  try {
    return await post(method, body, { ...options, secret });
  } catch (error) {
    if (error.code === "unauthenticated" && secret === token.value) refusal.set(error);
    throw error;
  }
}

/** A new request id or idempotency key. */
export const randomId = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

/**
 * Calls a method that changes something. It is refused while the console is read-only, and never retried. A browser may
 * resend a request whose connection broke, so writes to the cache need the option `idempotencyKey`.
 */
export async function change(method, request, options) {
  if (!isUnlocked()) throw new ApiError("locked", "The console is read-only. Unlock it and try again.");
  return await call(method, request, { timeoutMs: CHANGE_TIMEOUT_MS, ...options });
}
