package holdfast.spring;

import holdfast.client.Codec;
import java.lang.reflect.Type;
import java.util.List;
import java.util.function.Function;

/**
 * The cache for one annotation during one call of its method. Spring resolves caches anew for each, so this object can
 * carry the ticket from a miss to its put, and the caller's transaction to the thread that completes a future.
 */
final class InvocationCache extends HoldfastCache {
    private final TransactionWork callersTransaction = TransactionWork.current();
    private final List<TransactionWork> callersSuspended = TransactionWork.suspended();
    /** Null unless the annotation has read the cache. */
    private volatile Found found;

    InvocationCache(Region region, ValueType type, Function<Type, Codec<Object>> codecs) {
        super(region, type, codecs);
    }

    @Override
    public ValueWrapper get(Object key) {
        found = Found.UNCACHEABLE; // An error handler may turn a failure into a miss.
        found = find(key);
        return found.hit();
    }

    @Override
    public void put(Object key, Object value) {
        if (found == null) super.put(key, value);
        else found.fill().accept(value);
    }

    @Override
    TransactionWork transaction() {
        return callersTransaction == null ? super.transaction() : callersTransaction;
    }

    @Override
    List<TransactionWork> suspended() {
        return callersSuspended;
    }
}
