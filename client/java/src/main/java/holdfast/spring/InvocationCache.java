package holdfast.spring;

import holdfast.spring.CacheReads.Found;
import java.util.List;
import java.util.function.Supplier;
import org.springframework.cache.interceptor.CacheErrorHandler;

/**
 * The cache for one annotation during one call of its method. Spring resolves caches anew for each, so this object can
 * carry the ticket from a miss to its put, and the caller's transaction to the thread that completes a future.
 */
final class InvocationCache extends HoldfastCache {
    private final TransactionWork callersTransaction = TransactionWork.current();
    private final List<TransactionWork> callersSuspended = TransactionWork.suspended();
    private final LateFailures failuresOfCall;
    private final Supplier<CacheErrorHandler> errorHandler;
    /** Null unless the annotation has read the cache. */
    private volatile Found found;

    /** @param failuresOfCall may be null */
    InvocationCache(
            Region region, ValueType type, LateFailures failuresOfCall, Supplier<CacheErrorHandler> errorHandler) {
        super(region, type);
        this.failuresOfCall = failuresOfCall;
        this.errorHandler = errorHandler;
    }

    @Override
    public ValueWrapper get(Object key) {
        found = Found.UNCACHEABLE; // An error handler may turn a failure into a miss.
        found = reads().find(key);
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

    @Override
    LateFailures failuresOfCall() {
        return failuresOfCall;
    }

    @Override
    void failEviction(RuntimeException failure, Object key) {
        if (key == null) errorHandler.get().handleCacheClearError(failure, this);
        else errorHandler.get().handleCacheEvictError(failure, this, key);
    }

    @Override
    void failPut(RuntimeException failure, Object key, Object value) {
        errorHandler.get().handleCachePutError(failure, this, key, value);
    }
}
