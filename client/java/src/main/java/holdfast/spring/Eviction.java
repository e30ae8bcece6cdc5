package holdfast.spring;

/** The eviction of one key, or of the whole region if the key is null. */
record Eviction(Region region, String key) {
    void run() {
        region.removals.increment();
        if (key == null) region.cache.invalidateAll();
        else region.cache.invalidate(key);
    }
}
