// The lowest feature level of a cluster that this package works with. It assumes all that this level offers.
import { type Failure, refusal } from "./errors";

export const LEVEL_MIN = 8;
/** How an operator brings a cluster up to LEVEL_MIN. */
const CURE =
  "upgrade its nodes to 0.7.0 and run `holdfast cluster upgrade --finalize`, " +
  "or stop all its nodes and then start them with this release";

/** Returns the failure of calls if a welcome from this address names a lower level. */
export function refusalOfLevel(address: string, level: number): Failure | undefined {
  if (level >= LEVEL_MIN) return undefined;
  const problem = `the cluster at ${address} is too old for this client (feature level ${level})`;
  return { ...refusal("INVALID", `${problem}: ${CURE}`), field: "method" };
}
