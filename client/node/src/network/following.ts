// Decides when a client leaves its cluster for the one that has replaced it. The clients of all languages share this
// rule: see docs/internals/clients.md, and the test vectors in client/vectors.json.
import type { Origin } from "../wire/messages";

/** A cluster that has been out of reach for so long is no longer assumed to be restarting. */
const GONE_AFTER_MS = 60_000;

/** The cluster that answers at an address. Undefined: none does. */
export type Found = Origin | undefined;

export function isSameCluster(one: Found, other: Origin): boolean {
  return one?.clusterId === other.clusterId && one.incarnation === other.incarnation;
}

/**
 * Returns the cluster that has replaced `own`, or undefined if the client stays.
 * learned: for each address of the shard map. silentMs: how long the client has had no connection to `own`.
 */
export function clusterToFollow(own: Origin, endpoints: Found[], learned: Found[], silentMs: number): Found {
  const others = distinct(endpoints).filter((found) => !isSameCluster(found, own));
  const remaining = Math.max(count(endpoints, own), count(learned, own));
  const hasReplacedOwn = (other: Origin) => {
    if (count(endpoints, other) <= remaining) return false;
    const hasMostEndpoints = 2 * count(endpoints, other) > endpoints.length;
    if (other.clusterId !== own.clusterId) {
      return hasMostEndpoints || (others.length === 1 && silentMs >= GONE_AFTER_MS);
    }
    return laterBy(other, own) > 0 || (hasMostEndpoints && 2 * count(learned, other) > learned.length);
  };
  return others.filter(hasReplacedOwn).sort((a, b) => count(endpoints, b) - count(endpoints, a) || laterBy(b, a))[0];
}

/** The cluster for which a name counts, given the cluster at each of its addresses. */
export function clusterOfName(own: Origin, addresses: Found[]): Found {
  if (count(addresses, own)) return own;
  const clusters = distinct(addresses);
  return clusters.length === 1 ? clusters[0] : undefined;
}

function count(all: Found[], cluster: Origin): number {
  return all.filter((found) => isSameCluster(found, cluster)).length;
}

function distinct(all: Found[]): Origin[] {
  const answered = all.filter((found) => found !== undefined);
  return answered.filter((cluster, at) => answered.findIndex((found) => isSameCluster(found, cluster)) === at);
}

function laterBy(one: Origin, other: Origin): number {
  return Number(BigInt(one.incarnation) - BigInt(other.incarnation));
}
