package holdfast.spring;

import com.google.protobuf.ByteString;
import holdfast.client.Codec;
import holdfast.client.LoadingCache;
import java.lang.reflect.Type;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import org.springframework.cache.Cache;
import org.springframework.cache.support.SimpleValueWrapper;

/**
 * Spring's view of a {@link LoadingCache}. A value is stored only with a ticket that is older than the snapshot from
 * which it was read. A put has no such ticket, so it evicts, unless the cache has the setting store-puts.
 */
sealed class HoldfastCache implements Cache permits InvocationCache {
    /** The result of a hit, or null and what to do with the value that the caller then loads. */
    record Found(ValueWrapper hit, Consumer<Object> fill) {
        static final Found UNCACHEABLE = new Found(null, value -> {});
    }

    private static final int PUT_ATTEMPTS_MAX = 3;

    private final Region region;
    private final ValueType type;
    private final Function<Type, Codec<Object>> codecs;

    /** @param type null if it is not known */
    HoldfastCache(Region region, ValueType type, Function<Type, Codec<Object>> codecs) {
        this.region = region;
        this.type = type;
        this.codecs = codecs;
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
        return find(key).hit;
    }

    @Override
    @SuppressWarnings("unchecked") // The codec decodes to this class.
    public <T> T get(Object key, Class<T> wanted) {
        var known = knownType(key);
        boolean isKnown = wanted == null || wanted.isAssignableFrom(known.rawClass());
        var hit = find(key, isKnown ? known.withoutMethod() : ValueType.of(wanted, codecs)).hit;
        return hit == null ? null : (T) hit.get();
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
        var hit = get(key);
        return hit == null ? null : CompletableFuture.completedFuture(hit);
    }

    /** The lookup blocks, so that the method runs on its caller's thread, with its transaction and security context. */
    @Override
    @SuppressWarnings("unchecked") // The codec decodes to the loader's type.
    public <T> CompletableFuture<T> retrieve(Object key, Supplier<CompletableFuture<T>> loader) {
        var found = find(key);
        if (found.hit != null) return CompletableFuture.completedFuture((T) found.hit.get());
        return loader.get().thenApply(value -> {
            found.fill.accept(value);
            return value;
        });
    }

    @Override
    public void put(Object key, Object value) {
        if (!region.storesPuts) {
            region.warnOnce("put and @CachePut only evict, because they could store an old row: " + remedy());
            evict(key);
            return;
        }
        var wanted = knownType(key);
        var text = claim(key, wanted);
        var write = region.cache.withCodec(wanted.codec()).prepareOverwrite(text, ValueType.fromResult(value));
        if (defer(new Eviction(region, text))) transaction().deferFill(region, text, write::getAsBoolean);
        else write.getAsBoolean();
    }

    /** As in Spring's own caches, it does not wait for the end of a transaction. */
    @Override
    public ValueWrapper putIfAbsent(Object key, Object value) {
        if (!region.storesPuts) {
            throw new UnsupportedOperationException(
                    "putIfAbsent could store an old row in \"" + region.name + "\": " + remedy());
        }
        var wanted = knownType(key);
        var text = claim(key, wanted);
        var typed = region.cache.withCodec(wanted.codec());
        for (int attempt = 0; attempt < PUT_ATTEMPTS_MAX; attempt++) {
            var lookup = typed.lookUp(text);
            if (lookup.isHit()) return new SimpleValueWrapper(wanted.toResult(lookup.value()));
            if (lookup.ticket().isEmpty()) break;
            if (typed.fill(text, lookup.ticket().get(), ValueType.fromResult(value))) return null;
        }
        throw new IllegalStateException("putIfAbsent has neither found nor stored a value in \"" + region.name
                + "\": the cluster does not answer, or the value cannot be cached, as the log says");
    }

    @Override
    public void evict(Object key) {
        evictAfterCommit(new Eviction(region, CacheKeys.textOf(key)));
    }

    @Override
    public boolean evictIfPresent(Object key) {
        evictNowAndAfterCommit(new Eviction(region, CacheKeys.textOf(key)));
        return false; // Spring defines this as "not known".
    }

    @Override
    public void clear() {
        evictAfterCommit(new Eviction(region, null));
    }

    @Override
    public boolean invalidate() {
        evictNowAndAfterCommit(new Eviction(region, null));
        return false;
    }

    /** Null outside a transaction. */
    TransactionWork transaction() {
        return TransactionWork.current();
    }

    List<TransactionWork> suspended() {
        return TransactionWork.suspended();
    }

    final Found find(Object key) {
        return find(key, knownType(key));
    }

    private Object getOrLoad(Object key, Callable<?> loader) {
        var wanted = knownType(key);
        var hasLoaded = new AtomicBoolean();
        var value = region.cache.withCodec(wanted.codec()).getOrLoad(claim(key, wanted), () -> {
            hasLoaded.set(true);
            region.misses.increment();
            return ValueType.fromResult(load(key, loader));
        });
        if (!hasLoaded.get()) region.hits.increment();
        return wanted.toResult(value);
    }

    private Found find(Object key, ValueType wanted) {
        var found = lookUp(claim(key, wanted), wanted);
        (found.hit == null ? region.misses : region.hits).increment();
        return found;
    }

    private Found lookUp(String text, ValueType wanted) {
        var transaction = transaction();
        if (transaction != null && transaction.hasEvicted(region, text)) return Found.UNCACHEABLE;
        if (suspended().stream().anyMatch(outer -> outer.hasEvicted(region, text))) return Found.UNCACHEABLE;
        var typed = region.cache.withCodec(wanted.codec());
        var lookup = typed.lookUp(text);
        if (lookup.isHit())
            return new Found(new SimpleValueWrapper(wanted.toResult(lookup.value())), Found.UNCACHEABLE.fill);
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
            var fill = typed.prepareFill(text, ticket, ValueType.fromResult(value));
            if (transaction == null) fill.getAsBoolean();
            else transaction.deferFill(region, text, fill::getAsBoolean);
        });
    }

    private String claim(Object key, ValueType wanted) {
        var text = CacheKeys.textOf(key);
        region.types.claim(text, wanted);
        return text;
    }

    private void evictAfterCommit(Eviction eviction) {
        // Spring may evict for a method with REQUIRES_NEW after its commit, when the outer transaction is back.
        if (!defer(eviction) || transaction().wasSuspended) eviction.run();
    }

    private void evictNowAndAfterCommit(Eviction eviction) {
        defer(eviction);
        eviction.run();
    }

    private boolean defer(Eviction eviction) {
        // The write may have used the connection of an outer transaction of another manager.
        suspended().forEach(outer -> outer.defer(eviction));
        var transaction = transaction();
        return transaction != null && transaction.defer(eviction);
    }

    private ValueType knownType(Object key) {
        if (type != null) return type;
        return region.types.of(CacheKeys.textOf(key)).orElseGet(() -> ValueType.of(Object.class, codecs));
    }

    private String remedy() {
        return "use get(key, loader), or set holdfast.caches." + region.name + ".store-puts=true";
    }

    private static <T> T load(Object key, Callable<T> loader) {
        try {
            return loader.call();
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            throw new ValueRetrievalException(key, loader, interrupted);
        } catch (Exception failure) {
            throw new ValueRetrievalException(key, loader, failure);
        }
    }
}
