// One page of a scan, a search or the delete of a prefix. They are unary calls, because a node crosses shards only for
// those.

import type { DeleteResponse__Output } from "../generated/holdfast/v1/DeleteResponse";
import type { ScanPage__Output } from "../generated/holdfast/v1/ScanPage";
import type { ScanResponse__Output } from "../generated/holdfast/v1/ScanResponse";
import type { Level, Pages, UnaryOperation } from "../pipeline/call";
import { LEVEL_NUMBERS } from "../wire/frames";
import { decode, encode } from "../wire/messages";
import { NO_BYTES, Writer } from "../wire/protobuf";
import { isLinearizable, replyOf } from "./keys";

const PAGE_KEYS = 1000;
const ANY_SHARDS = { key: undefined, orderedKeys: [], framed: undefined };
const SCAN_TOKEN_FIELD = 4;
const DELETE_REQUEST_ID_FIELD = 7;

export function scanPage(
  prefix: Buffer,
  from: Buffer,
  { level = "LINEARIZABLE", boundMs }: { level?: Level; boundMs?: number },
  pages: Pages,
): UnaryOperation<Pick<ScanPage__Output, "items" | "next">> {
  return {
    ...ANY_SHARDS,
    sizeBytes: prefix.length,
    name: "scan",
    isRead: true,
    isWrite: false,
    hasRequestId: false,
    level,
    pages,
    path: "/holdfast.v1.Cache/Scan",
    request(attempt) {
      const scan = { range: { prefix }, limit: PAGE_KEYS, from, level: LEVEL_NUMBERS[attempt.level], boundMs };
      const request = encode("ScanRequest", { namespace: attempt.namespace, scan });
      return new Writer().append(request).message(SCAN_TOKEN_FIELD, attempt.token).finish();
    },
    reply(response) {
      pages.hasBegun = true;
      const { header, page } = decode<ScanResponse__Output>("ScanResponse", response);
      return { ...replyOf(header, page ?? { items: [], next: NO_BYTES }), isLinearizable: isLinearizable(header) };
    },
  };
}

/** start: the place at which the page begins. */
export function deletePage(prefix: Buffer, start: Buffer, pages: Pages): UnaryOperation<DeleteResponse__Output> {
  return {
    ...ANY_SHARDS,
    sizeBytes: prefix.length,
    name: "delete_prefix",
    deletedPrefix: prefix.toString("latin1"),
    isRead: false,
    isWrite: true,
    hasRequestId: true,
    level: "LINEARIZABLE",
    pages,
    path: "/holdfast.v1.Cache/Delete",
    request({ namespace, requestId }) {
      const range = { prefix, places: { start } };
      const request = encode("DeleteRequest", { key: { namespace }, delete: { range, paged: true } });
      return new Writer().append(request).message(DELETE_REQUEST_ID_FIELD, requestId).finish();
    },
    reply(response) {
      pages.hasBegun = true;
      const page = decode<DeleteResponse__Output>("DeleteResponse", response);
      return replyOf(page.header, page);
    },
  };
}

/** One page of Devices.Find or Devices.Count. */
export function searchPage<Page>(method: "Find" | "Count", request: object, pages: Pages): UnaryOperation<Page> {
  return {
    ...ANY_SHARDS,
    sizeBytes: 0,
    name: method === "Find" ? "list_devices" : "count_devices",
    isRead: true,
    isWrite: false,
    hasRequestId: false,
    level: "LINEARIZABLE",
    pages,
    path: `/holdfast.v1.Devices/${method}`,
    request: ({ namespace }) => encode(`Devices${method}Request`, { ...request, namespace }),
    reply(response) {
      pages.hasBegun = true;
      return replyOf(null, decode<Page>(`Devices${method}Response`, response));
    },
  };
}
