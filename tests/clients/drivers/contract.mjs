// The Node.js driver's part for the contract of caches: see ../README.md.
import { isDeepStrictEqual } from "node:util";
import { createCache } from "cache-manager";
import { KeyvHoldfast } from "holdfast-client/keyv";
import { Keyv } from "keyv";

class Named {
  constructor(name) {
    this.name = name;
  }
}

function toProfile(row) {
  const profile = { ...row, id: BigInt(row.id), born: new Date(row.born) };
  const extras = { long: profile.id, infinity: Infinity, instance: new Named(row.name), hidden: null };
  if (row.extra === "unserializable") profile.extra = Math.max;
  if (row.extra in extras) profile.extra = extras[row.extra];
  return row.extra === "hidden" ? Object.assign(new Named(), profile) : profile;
}

/** Whether a value has exactly the fields of a type that declares them with these kinds. */
const hasKinds = (kinds) => (value) =>
  isDeepStrictEqual(Object.fromEntries(Object.entries(value).map(([name, field]) => [name, typeof field])), kinds);

const TYPES = {
  named: [({ name }) => ({ name }), hasKinds({ name: "string" })],
  leveled: [({ name, level }) => ({ name, level }), hasKinds({ name: "string", level: "number" })],
  graded: [({ name, level }) => ({ name, level }), hasKinds({ name: "string", level: "string" })],
  profile: [toProfile, ({ id, born }) => typeof id === "bigint" && born instanceof Date],
};

/** The store under a real Keyv, with the methods of a cache. `isPlain` reads through the `wrap` of cache-manager. */
export function keyvCache(client, { isPlain, ...options }) {
  const store = new KeyvHoldfast(client, options);
  const keyv = new Keyv({ store, throwOnErrors: true });
  // Each call has a manager of its own, because a manager lets later callers join a running load.
  const wrapper = () => (isPlain ? createCache({ stores: [keyv] }) : store);
  return {
    getOrLoad: (key, loader) => wrapper().wrap(key, loader),
    set: async (key, value) => void (await keyv.set(key, value)),
    invalidate: async (key) => void (await keyv.delete(key)),
    invalidateAll: () => keyv.clear(),
  };
}

const caches = new Map();

/** Returns the same cache for all requests with one client, prefix and type. */
export function cacheOf(client, { prefix, type, adapter }, context) {
  const id = `${context.client} ${prefix} ${type}`;
  const options = { prefix: `${prefix}`, ttlMs: 3_600_000, isValid: TYPES[type]?.[1] };
  if (!caches.has(id)) caches.set(id, adapter ? keyvCache(client, options) : client.cache(options));
  return caches.get(id);
}

export async function cachedCall(client, request, context) {
  const { name, type, row } = request;
  const [uncached] = TYPES[type];
  let hasLoaded = false;
  const value = await cacheOf(client, request, context).getOrLoad(name, () => {
    hasLoaded = true;
    return uncached(structuredClone(row));
  });
  return { is_equal: isDeepStrictEqual(value, uncached(row)), has_loaded: hasLoaded };
}
