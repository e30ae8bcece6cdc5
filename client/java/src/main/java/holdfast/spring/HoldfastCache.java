package holdfast.spring;

import com.google.protobuf.ByteString;
import holdfast.client.LoadingCache;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.springframework.cache.Cache;

/**
 * Spring's view of a {@link LoadingCache}. A put has no ticket that would show its row to be current, so it stores only
 * with the setting store-puts. A value that cannot be read is a miss for a caller with a loader, and an error for others.
 */
sealed class HoldfastCache implements Cache permits InvocationCache {
    final Region region;

    private final ValueType type;
    /** The key of the latest miss of a get, which may have been for an annotation with another resolver. */
    private volatile Object missedKey;

    HoldfastCache(Region region, ValueType type) {
        this.region = region;
        this.type = type;
    }

    @Override
    public String getName() {
        return region.name;
    }

    @Override
    public LoadingCache<ByteString> getNativeCache() {
        return region.cache;
    }

    @Override
    public ValueWrapper get(Object key) {
        ValueWrapper hit = null;
        try {
            hit = reads().peek(key, type);
        } catch (IllegalStateException unreadable) {
            if (!AnnotatedMethods.isCaller()) throw unreadable; // Otherwise the method is the loader.
        }
        if (hit == null) missedKey = key;
        return hit;
    }

    @Override
    @SuppressWarnings("unchecked") // It is checked against the wrapper of a primitive class.
    public <T> T get(Object key, Class<T> wanted) {
        var named = wanted == null ? ValueType.ANY : region.named(wanted);
        var narrower = named.rawClass().isAssignableFrom(type.rawClass()) ? type : named;
        var hit = reads().peek(key, narrower);
        var value = hit == null ? null : hit.get();
        if (value == null || named.rawClass().isInstance(value)) return (T) value;
        var message = "the value of %s is a %s, and not of the required type %s";
        var logged = region.cache.loggedKey(CacheKeys.textOf(key));
        throw new IllegalStateException(
                message.formatted(logged, value.getClass().getName(), named.name()));
    }

    @Override
    @SuppressWarnings("unchecked") // The codec decodes to the loader's type.
    public <T> T get(Object key, Callable<T> loader) {
        return (T) reads().getOrLoad(key, loader);
    }

    @Override
    public CompletableFuture<?> retrieve(Object key) {
        return inFuture(key, () -> {
            var hit = get(key);
            return hit == null ? null : CompletableFuture.completedFuture(hit);
        });
    }

    @Override
    @SuppressWarnings("unchecked") // The codec decodes to the loader's type.
    public <T> CompletableFuture<T> retrieve(Object key, Supplier<CompletableFuture<T>> loader) {
        return inFuture(key, () -> {
            var found = reads().find(key);
            if (found.hit() != null)
                return CompletableFuture.completedFuture((T) found.hit().get());
            return loader.get().thenApply(value -> {
                found.fill().accept(value);
                return value;
            });
        });
    }

    @Override
    public void put(Object key, Object value) {
        if (key.equals(missedKey) && AnnotatedMethods.isCaller()) {
            putAfterMiss(key, value);
            return;
        }
        storeOrEvict(key, value, puts(key, value));
        if (region.storesPuts != null) return;
        if (!servesAnnotation() || !region.types.hasLoader) {
            var message = "put does not store in the cache \"%1$s\", because it could store an old row: set"
                    + " holdfast.caches.%1$s.store-puts to true to store, or to false to evict, or use get(key, loader)";
            throw new UnsupportedOperationException(message.formatted(region.name));
        }
        region.warnOnce("@CachePut only evicts, because it could store an old row: set holdfast.caches." + region.name
                + ".store-puts to true to store, or to false to end this warning");
    }

    /** As in Spring's own caches, it does not wait for the end of a transaction. */
    @Override
    public ValueWrapper putIfAbsent(Object key, Object value) {
        if (!Boolean.TRUE.equals(region.storesPuts)) {
            var message = "putIfAbsent could store an old row in \"%1$s\": use get(key, loader), or set"
                    + " holdfast.caches.%1$s.store-puts=true";
            throw new UnsupportedOperationException(message.formatted(region.name));
        }
        var text = CacheKeys.textOf(key);
        var bytes = type.fromResult(value).map(present -> region.values.encodePut(text, type, present));
        var found = new StoredPut(region, text, bytes).runIfAbsent();
        return found.isHit() ? region.wrapped(text, type, found.value()) : null;
    }

    @Override
    public void evict(Object key) {
        var text = region.textOrNull(key);
        if (text != null) evictions(key).evictAfterCommit(new Eviction(region, text));
    }

    @Override
    public boolean evictIfPresent(Object key) {
        var text = region.textOrNull(key);
        if (text != null) evictions(key).evictNowAndAfterCommit(new Eviction(region, text));
        return false; // Spring defines this as "not known".
    }

    @Override
    public void clear() {
        evictions(null).evictAfterCommit(new Eviction(region, null));
    }

    @Override
    public boolean invalidate() {
        evictions(null).evictNowAndAfterCommit(new Eviction(region, null));
        return false;
    }

    /** Null outside a transaction. */
    TransactionWork transaction() {
        return TransactionWork.current();
    }

    List<TransactionWork> suspended() {
        return TransactionWork.suspended();
    }

    /** Returns null if a failure outside a transaction is thrown at once. */
    LateFailures failuresOfCall() {
        return null;
    }

    /** Handles a failure that comes after the write has returned. The key is null for all keys. */
    void failEviction(RuntimeException failure, Object key) {
        throw failure;
    }

    void failPut(RuntimeException failure, Object key, Object value) {
        throw failure;
    }

    final CacheReads reads() {
        return new CacheReads(region, type, transaction(), suspended());
    }

    /** Without this manager as its resolver, a method has no ticket. Its result is returned whatever happens here. */
    @SuppressWarnings("PMD.NullAssignment") // A later put of the key follows no miss.
    private void putAfterMiss(Object key, Object value) {
        missedKey = null;
        if (!Boolean.TRUE.equals(region.storesPuts))
            region.warnOnce("@Cacheable stores nothing without sync = true: name the manager as its cacheResolver");
        Consumer<RuntimeException> handler = failure -> region.warnOnce(
                "a method's result is not cached: " + failure.getClass().getName());
        try {
            storeOrEvict(key, value, writes(handler));
        } catch (RuntimeException failure) {
            handler.accept(failure);
        }
    }

    private void storeOrEvict(Object key, Object value, CacheWrites writes) {
        if (Boolean.TRUE.equals(region.storesPuts)) {
            writes.putAfterCommit(encoded(key, value));
            return;
        }
        var text = region.textOrNull(key);
        if (text != null) writes.evictAfterCommit(new Eviction(region, text));
    }

    private StoredPut encoded(Object key, Object value) {
        var text = CacheKeys.textOf(key);
        try {
            region.types.claim(text, type, Mark.ANY_KEY);
            var bytes = type.fromResult(value).map(present -> region.values.encodePut(text, type, present));
            return new StoredPut(region, text, bytes);
        } catch (RuntimeException refusal) {
            if (region.types.hasLoader) evict(key); // The row has changed all the same.
            throw refusal;
        }
    }

    private CacheWrites evictions(Object key) {
        return writes(failure -> failEviction(failure, key));
    }

    private CacheWrites puts(Object key, Object value) {
        return writes(failure -> failPut(failure, key, value));
    }

    private CacheWrites writes(Consumer<RuntimeException> handler) {
        var transaction = transaction();
        var suspended = suspended();
        boolean isOnlyLogged = !region.confirms && (transaction != null || !suspended.isEmpty());
        return new CacheWrites(transaction, suspended, failuresOfCall(), isOnlyLogged ? LateFailures::log : handler);
    }

    /** @param lookup may block, and gives null for a miss */
    private <T> CompletableFuture<T> inFuture(Object key, Supplier<CompletableFuture<T>> lookup) {
        if (!staysOnThisThread(key)) {
            var executor = region.cache.forReadsOfThisThread(BackgroundReads.POOL);
            var found = CompletableFuture.supplyAsync(lookup, executor);
            return found.thenCompose(result -> result == null ? CompletableFuture.completedFuture(null) : result);
        }
        try {
            return lookup.get();
        } catch (RuntimeException failure) {
            if (servesAnnotation()) throw failure; // Spring expects a method's own exception at once.
            return CompletableFuture.failedFuture(failure);
        }
    }

    /** After a miss, an annotated method needs its caller's thread, which has the transaction and security context. */
    private boolean staysOnThisThread(Object key) {
        if (type.method() != null || transaction() != null || !suspended().isEmpty()) return true;
        var text = region.textOrNull(key);
        return text == null || region.cache.hasHitInMemory(text) || servesAnnotation();
    }

    private boolean servesAnnotation() {
        return type.method() != null || AnnotatedMethods.isCaller();
    }
}
