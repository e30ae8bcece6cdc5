package holdfast.spring;

import static java.lang.System.Logger.Level.ERROR;

import holdfast.client.HoldfastException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.Set;
import org.springframework.util.ClassUtils;

/** The evictions and fills that wait for the end of one database transaction. Futures may add some on other threads. */
final class TransactionWork {
    static final boolean HAS_SPRING_TX = ClassUtils.isPresent(
            "org.springframework.transaction.TransactionExecutionListener", TransactionWork.class.getClassLoader());

    private final OptionalLong beganNanos;
    private final Set<Eviction> evictions = new LinkedHashSet<>();
    private final Map<String, Runnable> fills = new HashMap<>();
    private boolean isOver;
    /** Whether an inner transaction, or code outside any, may have committed something meanwhile. */
    volatile boolean wasSuspended;

    /** @param beganNanos is empty if nothing that the transaction reads may be cached */
    TransactionWork(OptionalLong beganNanos) {
        this.beganNanos = beganNanos;
    }

    /** That of this thread's transaction, or null. */
    static TransactionWork current() {
        return HAS_SPRING_TX ? TransactionHooks.currentWork() : null;
    }

    static List<TransactionWork> suspended() {
        return HAS_SPRING_TX ? TransactionHooks.suspendedWork() : List.of();
    }

    boolean hasKnownBeginning() {
        return beganNanos.isPresent();
    }

    boolean beganAfter(long nanos) {
        return hasKnownBeginning() && beganNanos.getAsLong() - nanos > 0;
    }

    synchronized boolean hasEvicted(Region region, String key) {
        return evictions.contains(new Eviction(region, key)) || evictions.contains(new Eviction(region, null));
    }

    /** Returns false if the transaction is over, so that the caller must evict now. */
    synchronized boolean defer(Eviction eviction) {
        if (!isOver) evictions.add(eviction);
        if (eviction.key() == null) fills.keySet().removeIf(key -> key.startsWith(eviction.region().prefix));
        else fills.remove(eviction.region().prefix + eviction.key());
        return !isOver;
    }

    synchronized void deferFill(Region region, String key, Runnable fill) {
        if (!isOver) fills.put(region.prefix + key, fill);
    }

    /** The values may have come from writes that were rolled back. */
    synchronized void dropFills() {
        fills.clear();
    }

    /** Evicts first, which voids the tickets of the evicted keys. */
    void finish() {
        var steps = new ArrayList<Runnable>();
        synchronized (this) {
            isOver = true;
            evictions.forEach(eviction -> steps.add(eviction::run));
            steps.addAll(fills.values());
            evictions.clear();
            fills.clear();
        }
        for (var step : steps) {
            try {
                step.run();
            } catch (HoldfastException | IllegalArgumentException refusal) { // An exception would suggest a rollback.
                System.getLogger("holdfast")
                        .log(ERROR, "An eviction after a transaction was refused, so the old value may stay.", refusal);
            }
        }
    }
}
