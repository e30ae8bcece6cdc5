package holdfast.spring;

import holdfast.client.HoldfastException;

/** The eviction of one key, or of the whole region if the key is null. */
record Eviction(Region region, String key) {
    /** Makes the first attempt. Returns the step that waits for the confirmation, and throws without one. */
    Runnable send() {
        region.removals.increment();
        try {
            boolean isConfirmed = key == null ? region.cache.invalidateAll() : region.cache.invalidate(key);
            return () -> await(isConfirmed);
        } catch (HoldfastException | IllegalArgumentException refusal) {
            return () -> {
                throw refusal;
            };
        }
    }

    private void await(boolean isConfirmed) {
        if (!region.confirms) return;
        var watched = key == null ? "" : key; // Only the invalidation of all keys covers the bare prefix.
        if (region.patience.await(() -> isConfirmed || !region.cache.isInvalidationPending(watched))) return;
        var what = key == null ? "the eviction of all keys" : "the eviction of " + region.cache.loggedKey(key);
        throw region.unconfirmed(what, "It is retried while this process runs");
    }
}
