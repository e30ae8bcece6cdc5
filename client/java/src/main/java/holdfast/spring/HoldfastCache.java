package holdfast.spring;

import com.google.protobuf.ByteString;
import holdfast.client.LoadingCache;
import holdfast.spring.CacheKeys.UnfitKeyException;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.springframework.cache.Cache;
import org.springframework.cache.support.SimpleValueWrapper;

/**
 * Spring's view of a {@link LoadingCache}. A loaded value is stored only with a ticket that is older than the snapshot
 * from which it was read. A put has no such ticket, so it stores only with the setting store-puts. A value that cannot be
 * read is a miss for a caller with a loader, and an error for all others.
 */
sealed class HoldfastCache implements Cache permits InvocationCache {
    /** The result of a hit, or null and what to do with the value that the caller then loads. */
    record Found(ValueWrapper hit, Consumer<Object> fill) {
        static final Found UNCACHEABLE = new Found(null, value -> {});
    }

    /** Spring's own message has the key. */
    private static final class LoadFailure extends ValueRetrievalException {
        private static final long serialVersionUID = 1;
        private final String cacheName;

        LoadFailure(String cacheName, Object key, Callable<?> loader, Exception cause) {
            super(key, loader, cause);
            this.cacheName = cacheName;
        }

        @Override
        public String getMessage() {
            return "a value of the cache \"" + cacheName + "\" could not be loaded";
        }
    }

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
            hit = read(key, type);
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
        var hit = read(key, named.rawClass().isAssignableFrom(type.rawClass()) ? type : named);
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
        if (transaction() == null && !PersistenceContexts.mayHoldEntities()) return (T) getOrLoad(key, loader);
        // Nobody else may use what a transaction reads. Nor may it wait for a load that needs its locks or connection.
        var found = find(key);
        if (found.hit != null) return (T) found.hit.get();
        var value = load(key, loader);
        found.fill.accept(value);
        return value;
    }

    @Override
    public CompletableFuture<?> retrieve(Object key) {
        return inFuture(() -> {
            var hit = get(key);
            return hit == null ? null : CompletableFuture.completedFuture(hit);
        });
    }

    /** The lookup blocks, so that the method runs on its caller's thread, with its transaction and security context. */
    @Override
    @SuppressWarnings("unchecked") // The codec decodes to the loader's type.
    public <T> CompletableFuture<T> retrieve(Object key, Supplier<CompletableFuture<T>> loader) {
        return inFuture(() -> {
            var found = find(key);
            if (found.hit != null) return CompletableFuture.completedFuture((T) found.hit.get());
            return loader.get().thenApply(value -> {
                found.fill.accept(value);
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
        if (!region.types.hasLoader || type.method() == null && !AnnotatedMethods.isCaller()) {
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
        return found.isHit() ? wrapped(text, type, found.value()) : null;
    }

    @Override
    public void evict(Object key) {
        var text = textOrNull(key);
        if (text != null) evictions(key).evictAfterCommit(new Eviction(region, text));
    }

    @Override
    public boolean evictIfPresent(Object key) {
        var text = textOrNull(key);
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

    /** Looks a key up for a caller that loads it after a miss. */
    final Found find(Object given) {
        var key = claimed(given);
        var found = key == null ? Found.UNCACHEABLE : lookUp(key);
        (found.hit == null ? region.misses : region.hits).increment();
        return found;
    }

    private Object getOrLoad(Object given, Callable<?> loader) {
        var key = claimed(given);
        if (key == null) {
            region.misses.increment();
            return load(given, loader);
        }
        var hasLoaded = new AtomicBoolean();
        var value = region.cache.withCodec(region.values.forLoader(key, type)).getOrLoad(key.text(), () -> {
            hasLoaded.set(true);
            region.misses.increment();
            return type.fromResult(load(given, loader));
        });
        if (!hasLoaded.get()) region.hits.increment();
        return type.toResult(value);
    }

    private Found lookUp(CacheKey key) {
        var text = key.text();
        var transaction = transaction();
        if (isEvictedByTransaction(text)) return Found.UNCACHEABLE;
        var ownPut = transaction == null ? null : transaction.pendingPut(region, text);
        if (ownPut != null) return new Found(wrapped(text, type, ownPut.value()), Found.UNCACHEABLE.fill);
        var typed = region.cache.withCodec(region.values.forLoader(key, type));
        var lookup = typed.lookUp(text);
        if (lookup.isHit())
            return new Found(new SimpleValueWrapper(type.toResult(lookup.value())), Found.UNCACHEABLE.fill);
        if (lookup.ticket().isEmpty()) return Found.UNCACHEABLE;
        var ticket = lookup.ticket().get();
        if (transaction != null && !transaction.beganAfter(region.firstSeenAt(text, ticket))) return Found.UNCACHEABLE;
        if (PersistenceContexts.mayHoldEntities()) {
            region.warnOnce("a value is not cached, because the EntityManager may hold old or changed entities:"
                    + " call cached methods before other queries, or set spring.jpa.open-in-view=false");
            return Found.UNCACHEABLE;
        }
        return new Found(null, value -> {
            // It is encoded now, because the caller may change the object before the commit.
            var fill = typed.prepareFill(text, ticket, type.fromResult(value));
            if (transaction == null) fill.getAsBoolean();
            else transaction.deferFill(region, text, fill::getAsBoolean);
        });
    }

    /** Reads a key for a caller that has no loader. */
    private ValueWrapper read(Object key, ValueType expected) {
        var text = textOrNull(key);
        var transaction = transaction();
        var ownPut = text == null || transaction == null ? null : transaction.pendingPut(region, text);
        ValueWrapper hit = null;
        if (ownPut != null) {
            hit = wrapped(text, expected, ownPut.value());
        } else if (text != null && !isEvictedByTransaction(text)) {
            var found = region.cache.peek(text).filter(LoadingCache.Lookup::isHit);
            if (found.isPresent()) hit = wrapped(text, expected, found.get().value());
        }
        (hit == null ? region.misses : region.hits).increment();
        return hit;
    }

    private ValueWrapper wrapped(String key, ValueType expected, Optional<ByteString> stored) {
        var value = stored.map(bytes -> region.values.decodeStored(key, expected, bytes, region.cache::loggedKey));
        return new SimpleValueWrapper(expected.toResult(value));
    }

    private boolean isEvictedByTransaction(String key) {
        var transaction = transaction();
        if (transaction != null && transaction.hasEvicted(region, key)) return true;
        for (var outer : suspended()) {
            if (outer.hasEvicted(region, key)) return true;
        }
        return false;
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
        var text = textOrNull(key);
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

    /** Returns null if the call must run without the cache. */
    private CacheKey claimed(Object given) {
        var key = keyOrNull(given);
        if (key == null || region.types.claim(key.text(), type, key.kinds())) return key;
        region.warnOnce(type.method() + " is not cached for keys that have the text of another key, as 17 and \"17\""
                + " do: give such keys one class, or caches of their own");
        return null;
    }

    /** Returns null for a key under which nothing is ever stored. */
    private CacheKey keyOrNull(Object key) {
        try {
            return CacheKeys.of(key);
        } catch (UnfitKeyException unfit) {
            region.warnOnce("calls are not cached: " + unfit.getMessage());
            return null;
        }
    }

    private String textOrNull(Object given) {
        var key = keyOrNull(given);
        return key == null ? null : key.text();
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

    /** Spring expects an annotated method's own exception at once, and all other callers expect it in the future. */
    private <T> CompletableFuture<T> inFuture(Supplier<CompletableFuture<T>> start) {
        try {
            return start.get();
        } catch (RuntimeException failure) {
            if (type.method() != null || AnnotatedMethods.isCaller()) throw failure;
            return CompletableFuture.failedFuture(failure);
        }
    }

    private <T> T load(Object key, Callable<T> loader) {
        try {
            return loader.call();
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            throw new LoadFailure(region.name, key, loader, interrupted);
        } catch (Exception failure) {
            throw new LoadFailure(region.name, key, loader, failure);
        }
    }
}
