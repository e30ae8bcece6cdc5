// Turns calls into frames and unary attempts: their identities, their tokens and the time that a node gets.
import type { Link } from "../network/link";
import type { Range } from "../session/positions";
import type { Session } from "../session/session";
import { encodeFrame, type FramedOperation } from "../wire/frames";
import { Writer } from "../wire/protobuf";
import type { Attempt, Call, Framed } from "./call";

/** A write may take effect for so long after its deadline. */
export const CLOCK_MARGIN_MS = 1000;
/** A node that forwards may be cut off from the others. It gets a third of the time that is left, or this. */
const FORWARDED_MS_MIN = 2000;

/** Notes that an attempt leaves now. A write gets its identity only once. */
export function beginAttempt(call: Call, session: Session, group: number, now: number): void {
  const { operation } = call;
  call.claimCountAtSend = session.tokens.claimCount;
  if (!call.isInDoubt && !call.notAfterMs) call.firstSentAt = now;
  if (!operation.hasRequestId) {
    call.sequence = session.readSequence();
  } else if (!call.notAfterMs) {
    call.sequence = session.beginWrite();
    call.notAfterMs = Math.ceil(session.groupTime(group, call.deadline) + CLOCK_MARGIN_MS);
  }
}

/** Makes a SESSION read linearizable if no token can say what the client has seen. */
export function chooseLevel(call: Call, session: Session): void {
  if (call.level === "SESSION" && session.tokens.isUnproven(session.rangeOf(call.operation.key))) {
    call.level = "LINEARIZABLE";
  }
}

export function frameOf(calls: Call[], isDirect: boolean, link: Link, session: Session, now: number): Buffer {
  const token = tokenFor(calls, session);
  const operations: FramedOperation[] = [];
  let answerBy = now;
  for (const call of calls) {
    const framed = call.operation.framed as Framed;
    const { sequence, notAfterMs } = call;
    const body = framed.body(call.level, waitedMs(call, now));
    const trace = link.takesTraces ? call.options.trace : undefined;
    operations.push({ sequence, key: framed.framedKey, notAfterMs, kind: framed.kind, body, trace });
    answerBy = Math.max(answerBy, call.answerBy);
  }
  return encodeFrame({
    namespace: session.namespace,
    operations,
    token,
    answeredBelow: session.answeredBelow(),
    timeoutMs: attemptMs(answerBy - now, isDirect),
    forward: !isDirect,
  });
}

export function unaryAttemptOf(call: Call, session: Session): Attempt {
  const token = tokenFor([call], session);
  return {
    namespace: session.namespace,
    level: call.level,
    token,
    requestId: call.operation.hasRequestId ? requestIdOf(call, session) : undefined,
  };
}

export function attemptMs(leftMs: number, isDirect: boolean): number {
  const allowedMs = isDirect ? leftMs : Math.min(leftMs, Math.max(FORWARDED_MS_MIN, leftMs / 3));
  return Math.max(1, Math.floor(allowedMs));
}

function waitedMs(call: Call, now: number): number {
  return call.isInDoubt ? Math.max(1, Math.ceil(now - call.firstSentAt)) : 0;
}

function requestIdOf({ sequence, notAfterMs }: Call, session: Session): Buffer {
  const writer = new Writer().bytes(1, session.id).uint(2, sequence).uint(3, notAfterMs);
  return writer.uint(4, session.answeredBelow()).finish();
}

/** The token for the SESSION reads among the calls. Those that it cannot serve become linearizable. */
function tokenFor(calls: Call[], session: Session): Buffer | undefined {
  const reads: Call[] = [];
  const ranges = new Set<Range>();
  for (const call of calls) {
    chooseLevel(call, session);
    if (call.level !== "SESSION") continue;
    reads.push(call);
    ranges.add(session.rangeOf(call.operation.key));
  }
  const token = reads.length ? session.tokens.forReads(ranges) : undefined;
  if (!token) for (const call of reads) call.level = "LINEARIZABLE";
  return token;
}
