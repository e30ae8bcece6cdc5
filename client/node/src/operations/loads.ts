// The calls of get-or-load. They are unary, and take no turn at their key: a Load would block the Fill that it awaits.
import type { FillRequest } from "../generated/holdfast/v1/FillRequest";
import type { FillResponse__Output } from "../generated/holdfast/v1/FillResponse";
import type { LoadRequest } from "../generated/holdfast/v1/LoadRequest";
import type { LoadResponse__Output } from "../generated/holdfast/v1/LoadResponse";
import type { UnaryOperation } from "../pipeline/call";
import { decode, encode } from "../wire/messages";
import { type Binary, toBuffer, Writer } from "../wire/protobuf";
import { replyOf } from "./keys";

const SAFE_TO_RETRY = {
  isWrite: false,
  hasRequestId: false,
  level: "LINEARIZABLE",
  orderedKeys: [],
  framed: undefined,
} as const;

export function load(key: Binary, request: LoadRequest): UnaryOperation<LoadResponse__Output> {
  return {
    ...SAFE_TO_RETRY,
    name: "load",
    key,
    sizeBytes: key.length,
    isRead: true,
    path: "/holdfast.v1.Cache/Load",
    request: ({ namespace }) => encode("LoadRequest", { ...request, key: { namespace, key: toBuffer(key) } }),
    reply(bytes) {
      const response = decode<LoadResponse__Output>("LoadResponse", bytes);
      return replyOf(response.header, response);
    },
  };
}

/** Its value says whether the result was stored, or the ticket renewed. */
export function fill(key: Binary, request: FillRequest): UnaryOperation<boolean> {
  return {
    ...SAFE_TO_RETRY,
    name: "fill",
    key,
    sizeBytes: key.length + (request.value?.length ?? 0),
    isRead: false,
    isUrgent: true,
    path: "/holdfast.v1.Cache/Fill",
    request: ({ namespace }) => encode("FillRequest", { ...request, key: { namespace, key: toBuffer(key) } }),
    reply(bytes) {
      const { header, stored } = decode<FillResponse__Output>("FillResponse", bytes);
      return replyOf(header, stored);
    },
  };
}

/** Waits until write-behind has stored the key's latest change. Without a job, it fails with UNKNOWN_CONSUMER. */
export function waitForRow(key: Binary): UnaryOperation<true> {
  return {
    ...SAFE_TO_RETRY,
    name: "wait",
    key,
    sizeBytes: key.length,
    isRead: true,
    path: "/holdfast.v1.Changes/Wait",
    request: ({ namespace }) => new Writer().bytes(1, namespace).binary(2, key).finish(),
    reply: () => replyOf(null, true),
  };
}
