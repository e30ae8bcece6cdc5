package holdfast.spring;

import java.util.List;
import java.util.function.Consumer;

/**
 * Decides when one caller's evictions and puts happen, and when their failures are reported. While a transaction is
 * open, nothing throws, because that would roll it back.
 *
 * @param transaction is null outside one
 * @param suspended the outermost comes first
 * @param ofCall is null unless an annotated method can report failures when all its writes are done
 * @param handler gets a failure that is not thrown at once, and may throw it
 */
record CacheWrites(
        TransactionWork transaction,
        List<TransactionWork> suspended,
        LateFailures ofCall,
        Consumer<RuntimeException> handler) {
    void evictAfterCommit(Eviction eviction) {
        boolean isRepeated = deferInOuter(eviction);
        if (transaction != null && transaction.defer(eviction, handler)) {
            // Spring may evict for a method with REQUIRES_NEW after its commit, when the outer transaction is back.
            if (transaction.wasSuspended) eviction.send();
            return;
        }
        var confirmation = eviction.send();
        if (!isRepeated) run(confirmation, ofCall);
    }

    /** Outside a transaction it throws at once, so that a method with beforeInvocation does not run. */
    void evictNowAndAfterCommit(Eviction eviction) {
        boolean isRepeated = deferInOuter(eviction);
        isRepeated |= transaction != null && transaction.defer(eviction, handler);
        var confirmation = eviction.send();
        if (!isRepeated) run(confirmation, null);
    }

    void putAfterCommit(StoredPut put) {
        // If the put is dropped, the row may have changed all the same.
        if (put.region().types.hasLoader) {
            var eviction = new Eviction(put.region(), put.key());
            deferInOuter(eviction);
            if (transaction != null) transaction.defer(eviction, handler);
        }
        if (transaction == null || !transaction.defer(put, handler)) run(put::run, ofCall);
    }

    /** The write may have used the connection of an outer transaction of another manager. */
    private boolean deferInOuter(Eviction eviction) {
        boolean isDeferred = false;
        for (var outer : suspended) isDeferred |= outer.defer(eviction, handler);
        return isDeferred;
    }

    private void run(Runnable write, LateFailures outsideTransactions) {
        try {
            write.run();
        } catch (RuntimeException failure) {
            Runnable report = () -> handler.accept(failure);
            var outermost = suspended.isEmpty() ? transaction : suspended.get(0);
            if (outermost != null && outermost.failures.add(report)) return;
            if (outsideTransactions == null || !outsideTransactions.add(report)) throw failure;
        }
    }
}
