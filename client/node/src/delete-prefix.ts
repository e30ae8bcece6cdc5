// Deletes the keys with a prefix, page by page.
import type { Core } from "./core";
import type { HoldfastError } from "./errors";
import { deletePage } from "./operations/ranges";
import { Pages, type SubmitOptions } from "./pipeline/call";
import type { Deleted } from "./types";
import { NO_BYTES } from "./wire/protobuf";

const LOST_PAGES_MAX = 10;

export async function deletePrefix(cluster: Core, prefix: Buffer, call: SubmitOptions): Promise<Deleted> {
  const deleted = { count: 0, isExact: true };
  const pages = new Pages();
  let start = NO_BYTES;
  let lostPages = 0;
  for (;;) {
    try {
      const page = await cluster.submit(deletePage(prefix, start, pages), call);
      deleted.count += Number(page.deleted);
      deleted.isExact &&= !page.uncounted;
      if (!page.more) return deleted;
      if (page.next.length) start = page.next;
    } catch (caught) {
      const error = caught as HoldfastError;
      // The shards of the page have changed between two attempts, so it is deleted again as a new write.
      const isLost = error.reason === "SEQUENCE_REUSED" && lostPages++ < LOST_PAGES_MAX;
      if (deleted.count > 0 || !deleted.isExact) error.outcome = "UNKNOWN";
      if (!isLost) throw error;
      deleted.isExact = false;
    }
  }
}
