// The watch of a key or a prefix, as callers see it.
import * as check from "./arguments";
import type { HiddenMarkers } from "./caching/markers";
import type { Core } from "./core";
import { unprefixed } from "./errors";
import type { WatchPrefixRequest } from "./generated/holdfast/v1/WatchPrefixRequest";
import type { WatchPrefixResponse__Output as Response } from "./generated/holdfast/v1/WatchPrefixResponse";
import type { Session } from "./session/session";
import type { WatchEvent } from "./types";
import { type Subject, Watch } from "./watching";
import { decode, encode, toToken } from "./wire/messages";
import { type Binary, detached, toBuffer } from "./wire/protobuf";

/** A node responds every 5 s. */
const SILENCE_MS = 7000;
const WATCHED_KEYS = { prefix: check.binary, key: check.binary };
const OPTIONS = { snapshot: check.flag, since: checkPoint, ...check.CALL };

function checkPoint(value: unknown, name: string): Buffer {
  const point = Buffer.from(check.anyText(value, name), "base64");
  return point.toString("base64") === value ? point : check.invalid(name, "is damaged: pass the point of an event");
}

/** Each response moves the point of the request forward. */
export function prefixSubject(request: WatchPrefixRequest): Subject<Response> {
  return {
    path: "/holdfast.v1.Watch/WatchPrefix",
    silenceMs: SILENCE_MS,
    request: () => encode("WatchPrefixRequest", request),
    decode(message) {
      const response = decode<Response>("WatchPrefixResponse", message);
      request.point = response.point;
      return response;
    },
    standing({ caughtUp, events }) {
      if (caughtUp) return "started";
      // A node without a majority responds too, so only keys of the snapshot count.
      return events.some(({ kind }) => kind === "KIND_SNAPSHOT") ? "progress" : "waiting";
    },
  };
}

export async function* watchKeys(
  cluster: Core,
  watched: unknown,
  options: unknown[],
  leaving: AbortSignal,
): AsyncGenerator<WatchEvent, void> {
  const { prefix, key } = check.options(watched, WATCHED_KEYS);
  const { snapshot = true, since, ...call } = check.last(options, OPTIONS);
  if ((prefix === undefined) === (key === undefined)) check.invalid("watch", "needs either { prefix } or { key }");
  const subject = prefixSubject({
    namespace: cluster.settings.namespace,
    prefix: toBuffer(key ?? prefix ?? ""),
    exact: key !== undefined,
    orSnapshot: snapshot,
    withToken: true,
    point: since,
  });
  const watch = new Watch(cluster, subject, call, leaving);
  let isCaughtUp = false;
  for await (const response of watch.responses()) {
    const { startOver, caughtUp, point } = response;
    seeEvents(cluster.session, response, key);
    const changes = changesOf(response, cluster.markers);
    if (caughtUp && (startOver || !isCaughtUp)) changes.push({ kind: "CAUGHT_UP" });
    isCaughtUp = caughtUp || (isCaughtUp && !startOver);
    const last = changes.at(-1);
    if (last) last.point = point.toString("base64");
    for (const change of changes) {
      if (watch.isOver) return;
      yield change;
    }
  }
}

/** Turns the write of a marker into a delete, and leaves markers out of a snapshot. */
function changesOf({ startOver, events }: Response, markers: HiddenMarkers): WatchEvent[] {
  const changes: WatchEvent[] = startOver ? [{ kind: "START_OVER" }] : [];
  for (const { kind, key, value, revision } of events) {
    const isMarker = markers.hide(key, value);
    if (isMarker && kind === "KIND_SNAPSHOT") continue;
    changes.push({
      kind: isMarker ? "DELETED" : unprefixed(kind),
      key: detached(key),
      value: value && !isMarker ? detached(value) : undefined,
      revision: BigInt(revision),
    });
  }
  return changes;
}

/** Before the caller sees them, so that its next SESSION read is at least as new. */
function seeEvents(session: Session, { token, events, caughtUp }: Response, watchedKey: Binary | undefined): void {
  if (token) {
    session.see(watchedKey, toToken(token));
  } else if (caughtUp) {
    session.see(watchedKey, undefined); // a complete snapshot also tells which keys do not exist
  } else {
    for (const { key } of events) session.see(key.toString("latin1"), undefined);
  }
}
