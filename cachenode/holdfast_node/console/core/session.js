// Who uses the console, and whether it is unlocked.
// The lock guards against slips. What a caller may do is decided by the node, from the caller's permissions.
import { Store, stored, useStore } from "./store.js";

export const UNLOCK_MINUTES = 5;

/** The API token. It belongs to this tab, and ends with it. */
export const token = stored("sessionStorage", "holdfast.token");

/** The latest answer of WhoAmI. Null: not known yet, or not logged in. */
export const identity = new Store(null);

/** The node's latest refusal of the credential, an ApiError. Null: there is none. */
export const refusal = new Store(null);

/** When the console becomes read-only again, in ms since 1970. 0: it is read-only. */
export const unlockedUntil = new Store(0);

let lockTimer;

export function lock() {
  clearTimeout(lockTimer);
  unlockedUntil.set(0);
}

export function unlock() {
  const duration = UNLOCK_MINUTES * 60_000;
  clearTimeout(lockTimer);
  lockTimer = setTimeout(lock, duration);
  unlockedUntil.set(Date.now() + duration);
}

/** Asks the clock, because timers stand still while a laptop sleeps. */
export const isUnlocked = () => Date.now() < unlockedUntil.value;

token.subscribe(lock);
refusal.subscribe(lock);

// The Back button can bring a page back as it was left: with its token, although the user has logged out since.
addEventListener("pageshow", (event) => event.persisted && location.reload());

/** `{identity, isUnlocked}` */
export function useSession() {
  useStore(unlockedUntil);
  return { identity: useStore(identity), isUnlocked: isUnlocked() };
}
