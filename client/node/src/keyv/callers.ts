// Tells who has called Keyv. A store gets the same calls from cache-manager's wrap, whose set must lose to a delete, as
// from a program's own get and set, which must store. Only the stack differs, in which V8 lists those who await the call.
// See docs/internals/caching.md#a-get-followed-by-a-set.
import type { Caller } from "../caching/copies";

const FRAMES_MAX = 12;
const CACHE_MANAGER = /[\\/](cache-manager|@cacheable[\\/]utils)[\\/]dist[\\/]/;
const NEST_INTERCEPTOR = /[\\/]cache\.interceptor\.js$/;
/** The function in which wrap runs. Its name survives a bundler that does not minify. */
const WRAP = "coalesceAsync";
/** It has a name in cache-manager 7.2.12, and none in 7.2.9. */
const REFRESH_NAMES = new Set<unknown>(["refresh", null]);

interface Frame {
  readonly file: string;
  readonly name: string | null;
}

/** Call it directly in a method of the store. Whatever it does not recognise is the program. */
export function findCaller(): Caller {
  const frames = framesOfLibraries();
  if (frames.some(({ name }) => name === WRAP)) return "wrap";
  if (frames.some(({ file }) => NEST_INTERCEPTOR.test(file))) return "interceptor";
  // A refresh is a callback of cache-manager, which awaits its `set`.
  const [callee, outermost] = frames.slice(-2);
  const isRefresh = callee?.name === "set" && REFRESH_NAMES.has(outermost?.name) && CACHE_MANAGER.test(callee.file);
  return isRefresh ? "refresh" : "program";
}

/** Whether a bundler has put the store and Keyv into one file. Call it like `findCaller`. */
export function isInBundle(): boolean {
  const [store, keyv] = captureFrames(isInBundle);
  return store !== undefined && store.file === keyv?.file;
}

/** Returns the frames between the store and the program. */
function framesOfLibraries(): Frame[] {
  const [_store, ...frames] = captureFrames(findCaller);
  const keyvFile = frames[0]?.file;
  const isLibrary = (file: string) => file === keyvFile || CACHE_MANAGER.test(file) || NEST_INTERCEPTOR.test(file);
  const end = frames.findIndex(({ file }) => !isLibrary(file));
  return end < 0 ? frames : frames.slice(0, end);
}

/** Returns the frames that lead to the call of `entry`, without built-in functions, such as `Promise.all`. */
function captureFrames(entry: () => unknown): Frame[] {
  const { prepareStackTrace, stackTraceLimit } = Error;
  const trace: { stack?: NodeJS.CallSite[] } = {};
  // Unlike an assignment, this does not throw if `Error` is frozen.
  Reflect.set(Error, "prepareStackTrace", (_: Error, sites: NodeJS.CallSite[]) => sites);
  Reflect.set(Error, "stackTraceLimit", FRAMES_MAX);
  Error.captureStackTrace(trace, entry);
  const sites = Array.isArray(trace.stack) ? trace.stack : [];
  Reflect.set(Error, "prepareStackTrace", prepareStackTrace);
  Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  const frames = sites.map((site) => ({ file: site.getFileName() ?? "", name: site.getFunctionName() || null }));
  return frames.filter(({ file }) => file && !file.startsWith("node:"));
}
