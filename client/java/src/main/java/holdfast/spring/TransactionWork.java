package holdfast.spring;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.function.Consumer;
import org.springframework.util.ClassUtils;

/** The writes that wait for the end of one database transaction. Futures may add some on other threads. */
final class TransactionWork {
    static final boolean HAS_SPRING_TX = ClassUtils.isPresent(
            "org.springframework.transaction.TransactionExecutionListener", TransactionWork.class.getClassLoader());

    private record Put(StoredPut put, Consumer<RuntimeException> handler) {}

    /** Of its own writes, and of those of the transactions inside it. */
    final LateFailures failures = new LateFailures();

    private final OptionalLong beganNanos;
    /** Each with the handler of its failure. */
    private final Map<Eviction, Consumer<RuntimeException>> evictions = new LinkedHashMap<>();
    /** By their whole keys, like the fills. */
    private final Map<String, Put> puts = new LinkedHashMap<>();

    private final Map<Object, Map<String, Put>> putsAtSavepoints = new IdentityHashMap<>();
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

    synchronized boolean isOver() {
        return isOver;
    }

    synchronized boolean hasEvicted(Region region, String key) {
        return evictions.containsKey(new Eviction(region, key)) || evictions.containsKey(new Eviction(region, null));
    }

    /** Returns null unless the transaction will put the key. */
    synchronized StoredPut pendingPut(Region region, String key) {
        var pending = puts.isEmpty() ? null : puts.get(region.prefix + key);
        return pending == null ? null : pending.put;
    }

    /** Returns false if the transaction is over, so that the caller must evict now. */
    synchronized boolean defer(Eviction eviction, Consumer<RuntimeException> handler) {
        if (!isOver) evictions.put(eviction, handler);
        for (var keys : List.of(fills.keySet(), puts.keySet())) {
            if (eviction.key() == null) keys.removeIf(key -> key.startsWith(eviction.region().prefix));
            else keys.remove(eviction.region().prefix + eviction.key());
        }
        return !isOver;
    }

    /** Returns false if the transaction is over, so that the caller must put now. */
    synchronized boolean defer(StoredPut put, Consumer<RuntimeException> handler) {
        if (!isOver) puts.put(put.region().prefix + put.key(), new Put(put, handler));
        return !isOver;
    }

    synchronized void deferFill(Region region, String key, Runnable fill) {
        if (!isOver) fills.put(region.prefix + key, fill);
    }

    synchronized void noteSavepoint(Object savepoint) {
        putsAtSavepoints.put(savepoint, Map.copyOf(puts));
    }

    /**
     * Drops the values that may have come from writes which were rolled back.
     *
     * @param savepoint is null for the whole transaction
     */
    synchronized void rollBack(Object savepoint) {
        fills.clear();
        puts.clear();
        puts.putAll(putsAtSavepoints.getOrDefault(savepoint, Map.of()));
    }

    /** Evicts first, which voids the tickets of the evicted keys. It keeps all failures for later. */
    void finish() {
        Map<Eviction, Consumer<RuntimeException>> dueEvictions;
        List<Put> duePuts;
        List<Runnable> dueFills;
        synchronized (this) {
            isOver = true;
            dueEvictions = new LinkedHashMap<>(evictions);
            duePuts = List.copyOf(puts.values());
            dueFills = List.copyOf(fills.values());
            evictions.clear();
            rollBack(null);
        }
        var outer = suspended();
        var kept = outer.isEmpty() ? failures : outer.get(0).failures;
        var confirmations = new ArrayList<Runnable>();
        dueEvictions.forEach((eviction, handler) -> {
            var confirmation = eviction.send();
            confirmations.add(() -> run(confirmation, handler, kept));
        });
        // An open outer transaction repeats the evictions, and must not be kept waiting for them.
        if (outer.stream().allMatch(TransactionWork::isOver)) confirmations.forEach(Runnable::run);
        duePuts.forEach(due -> run(due.put::run, due.handler, kept));
        dueFills.forEach(fill -> run(fill, LateFailures::log, kept));
    }

    private static void run(Runnable write, Consumer<RuntimeException> handler, LateFailures kept) {
        try {
            write.run();
        } catch (RuntimeException failure) {
            if (!kept.add(() -> handler.accept(failure))) LateFailures.log(failure);
        }
    }
}
