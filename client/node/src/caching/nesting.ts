// Tells a call which loaders enclose it, so that it does not wait for one of them.
import { AsyncLocalStorage } from "node:async_hooks";
import type { Cluster } from "../cluster";
import type { Binary } from "../wire/protobuf";

interface Load {
  readonly cluster: Cluster;
  readonly key: Binary;
}

const storage = new AsyncLocalStorage<Load[]>();
const running = new Set<Load>();

/** A timer or a connection inherits the context of a loader and may outlive it, so only running loads count. */
export function enclosingLoads(): Load[] {
  return storage.getStore()?.filter((load) => running.has(load)) ?? [];
}

export async function enclose<Value>(load: Load, run: () => Promise<Value>): Promise<Value> {
  running.add(load);
  try {
    return await storage.run([...enclosingLoads(), load], run);
  } finally {
    running.delete(load);
  }
}
