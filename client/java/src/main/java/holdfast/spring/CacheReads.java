package holdfast.spring;

import holdfast.client.LoadingCache;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import org.springframework.cache.Cache.ValueWrapper;
import org.springframework.cache.support.SimpleValueWrapper;

/**
 * Decides what one caller reads, and whether what it loads is stored. That needs a ticket which is older than the
 * snapshot from which the value was read.
 *
 * @param transaction is null outside one
 */
record CacheReads(Region region, ValueType type, TransactionWork transaction, List<TransactionWork> suspended) {
    /** The result of a hit, or null and what to do with the value that the caller then loads. */
    record Found(ValueWrapper hit, Consumer<Object> fill) {
        static final Found UNCACHEABLE = new Found(null, value -> {});

        static Found of(ValueWrapper hit) {
            return new Found(hit, UNCACHEABLE.fill);
        }
    }

    Object getOrLoad(Object key, Callable<?> loader) {
        if (transaction == null && !PersistenceContexts.mayHoldEntities()) return getOrShareLoad(key, loader);
        // Nobody else may use what a transaction reads. Nor may it wait for a load that needs its locks or connection.
        var found = find(key);
        if (found.hit != null) return found.hit.get();
        var value = load(key, loader);
        found.fill.accept(value);
        return value;
    }

    /** Looks a key up for a caller that loads it after a miss. */
    Found find(Object given) {
        var key = claimed(given);
        var found = key == null ? Found.UNCACHEABLE : lookUp(key);
        count(found.hit != null);
        return found;
    }

    /** Reads a key for a caller that has no loader. Returns null for a miss. */
    ValueWrapper peek(Object key, ValueType expected) {
        var text = region.textOrNull(key);
        var hit = text == null ? null : peekText(text, expected);
        count(hit != null);
        return hit;
    }

    private ValueWrapper peekText(String key, ValueType expected) {
        var ownPut = ownPut(key);
        if (ownPut != null) return region.wrapped(key, expected, ownPut.value());
        if (isEvictedByTransaction(key)) return null;
        var found = region.cache.peek(key).filter(LoadingCache.Lookup::isHit);
        return found.isEmpty()
                ? null
                : region.wrapped(key, expected, found.get().value());
    }

    private Object getOrShareLoad(Object given, Callable<?> loader) {
        var key = claimed(given);
        if (key == null) {
            count(false);
            return load(given, loader);
        }
        var hasLoaded = new AtomicBoolean();
        var value = typed(key).getOrLoad(key.text(), () -> {
            hasLoaded.set(true);
            count(false);
            return type.fromResult(load(given, loader));
        });
        if (!hasLoaded.get()) count(true);
        return type.toResult(value);
    }

    private Found lookUp(CacheKey key) {
        var text = key.text();
        if (isEvictedByTransaction(text)) return Found.UNCACHEABLE;
        var ownPut = ownPut(text);
        if (ownPut != null) return Found.of(region.wrapped(text, type, ownPut.value()));
        var typed = typed(key);
        var lookup = typed.lookUp(text);
        if (lookup.isHit()) return Found.of(new SimpleValueWrapper(type.toResult(lookup.value())));
        var ticket = lookup.ticket().orElse(null);
        if (ticket == null || !readsFreshRows(text, ticket)) return Found.UNCACHEABLE;
        return new Found(null, value -> {
            // It is encoded now, because the caller may change the object before the commit.
            Runnable fill = typed.prepareFill(text, ticket, type.fromResult(value))::getAsBoolean;
            if (transaction == null) fill.run();
            else transaction.deferFill(region, text, fill);
        });
    }

    /** Whether all that the caller loads is younger than the ticket. */
    private boolean readsFreshRows(String key, String ticket) {
        if (transaction != null && !transaction.beganAfter(region.firstSeenAt(key, ticket))) return false;
        if (!PersistenceContexts.mayHoldEntities()) return true;
        region.warnOnce("a value is not cached, because the EntityManager may hold old or changed entities:"
                + " call cached methods before other queries, or set spring.jpa.open-in-view=false");
        return false;
    }

    private LoadingCache<Object> typed(CacheKey key) {
        return region.cache.withCodec(region.values.forLoader(key, type));
    }

    private StoredPut ownPut(String key) {
        return transaction == null ? null : transaction.pendingPut(region, key);
    }

    private boolean isEvictedByTransaction(String key) {
        if (transaction != null && transaction.hasEvicted(region, key)) return true;
        for (var outer : suspended) {
            if (outer.hasEvicted(region, key)) return true;
        }
        return false;
    }

    /** Returns null if the call must run without the cache. */
    private CacheKey claimed(Object given) {
        var key = region.keyOrNull(given);
        if (key == null || region.types.claim(key.text(), type, key.kinds())) return key;
        region.warnOnce(type.method() + " is not cached for keys that have the text of another key, as 17 and \"17\""
                + " do: give such keys one class and one order of their items, or caches of their own");
        return null;
    }

    private void count(boolean isHit) {
        (isHit ? region.hits : region.misses).increment();
    }

    private Object load(Object key, Callable<?> loader) {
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
