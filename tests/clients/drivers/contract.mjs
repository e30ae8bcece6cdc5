// The Node.js driver's part for the contract of caches: see ../README.md.
import { isDeepStrictEqual } from "node:util";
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

/** The store under a real Keyv, with the methods of a cache. */
export function keyvCache(client, options) {
  const store = new KeyvHoldfast(client, options);
  const keyv = new Keyv({ store });
  return {
    getOrLoad: (key, loader) => store.wrap(key, loader),
    invalidate: async (key) => void (await keyv.delete(key)),
    invalidateAll: () => keyv.clear(),
  };
}

const caches = new Map();

export async function cachedCall(client, { prefix, name, type, row, adapter }, context) {
  const [uncached, isValid] = TYPES[type];
  const [id, options] = [`${context.client} ${prefix} ${type}`, { prefix: `${prefix}`, ttlMs: 3_600_000, isValid }];
  if (!caches.has(id)) caches.set(id, adapter ? keyvCache(client, options) : client.cache(options));
  let hasLoaded = false;
  const value = await caches.get(id).getOrLoad(name, () => {
    hasLoaded = true;
    return uncached(structuredClone(row));
  });
  return { is_equal: isDeepStrictEqual(value, uncached(row)), has_loaded: hasLoaded };
}
