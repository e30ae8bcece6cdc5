// The Node.js driver's samples: loaders whose outcome a cache could change. See ../README.md.
import { once } from "node:events";
import { inspect } from "node:util";
import { cacheOf } from "./contract.mjs";

class RowError extends Error {}

class Secret extends String {
  toJSON() {
    return "***";
  }
}

const SAMPLES = {
  plain: (text) => ({ [text]: text }),
  secret: (text) => ({ password: new Secret(text) }),
  "secret field": (text) => ({ password: text, toJSON: () => "***" }),
  null: () => null,
  undefined: () => undefined,
  empty: () => [0, "", false, null, undefined, [], {}, { missing: undefined }],
  numbers: () => [1, 1n, 2n ** 53n + 1n, 2 ** 60, 2n ** 70n, -0],
  ordered: () => ({ b: 1, 10: 2, a: 3, 2: 4 }),
  error(text) {
    throw new RowError(text, { cause: new RangeError(text) });
  },
  uncacheable: (text) => ({ [text]: [text, Math.max] }),
  large: (text) => text + "x".repeat(2 ** 20),
};

/** What a caller can see of a call. Unlike deep equality, `inspect` shows the order of keys. */
async function outcome(call) {
  try {
    return inspect(await call(), { depth: null, maxStringLength: null });
  } catch (error) {
    if (!(error instanceof RowError)) throw error;
    return `threw ${error} from ${error.cause}`;
  }
}

export async function sampleCall(client, request, context) {
  const uncached = () => SAMPLES[request.sample](request.text);
  let hasLoaded = false;
  const load = () => {
    hasLoaded = true;
    return uncached();
  };
  const cached = await outcome(() => cacheOf(client, request, context).getOrLoad(request.name, load));
  return { is_equal: cached === (await outcome(uncached)), has_loaded: hasLoaded };
}

/** A call takes no signal, so the caller hangs up by that of its loader. */
export async function abandonedCall(client, request, context) {
  const signal = AbortSignal.timeout(Math.ceil(request.afterMs));
  const load = async () => {
    if (!signal.aborted) await once(signal, "abort");
    throw new RowError("hung up");
  };
  await outcome(() => cacheOf(client, request, context).getOrLoad(request.name, load));
}
