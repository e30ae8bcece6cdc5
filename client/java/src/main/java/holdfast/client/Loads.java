package holdfast.client;

import static holdfast.client.CacheStore.AWAITED_LOADS_MAX;
import static holdfast.client.CacheStore.LOAD_WAIT_MS;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.protobuf.ByteString;
import holdfast.v1.Types.Reason;
import io.grpc.Context;
import java.util.HashSet;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;

/** Runs the loaders of one {@link LoadingCache}, and shares each load among the callers for whom it is new enough. */
final class Loads {
    /** A waiting thread looks so often whether its gRPC context has ended. */
    private static final long CHECK_MS = 100;
    /** Causes may form a cycle. */
    private static final int CAUSES_MAX = 20;
    /** The keys whose loaders this thread is running, each with its namespace. */
    private static final ThreadLocal<Set<Map.Entry<String, ByteString>>> ENCLOSING =
            ThreadLocal.withInitial(HashSet::new);

    /** A result or a failure. A caller that began after it was current may have followed an invalidation. */
    private record Shared(Optional<ByteString> bytes, RuntimeException failure, long currentAtNanos) {
        boolean isUncacheable() {
            return bytes == null;
        }
    }

    /** Resolves a miss for all callers of its key in this process. It ends with null if it has nothing to share. */
    private record Flight(long overdueAt, boolean isNested, CompletableFuture<Shared> end) {
        boolean isOverdue() {
            return Clock.nowMs() >= overdueAt;
        }

        /** A nested caller must not wait for a flight that may need the slot which that caller holds. */
        Flight orElse(Flight next) {
            return isOverdue() || (next.isNested && !isNested) ? next : this;
        }
    }

    private final CacheStore store;
    private final Semaphore bypassSlots;
    private final Map<ByteString, Flight> flights = new ConcurrentHashMap<>();

    Loads(CacheStore store) {
        this.store = store;
        bypassSlots = new Semaphore(store.settings.maxBypassLoads(), true);
    }

    static boolean isInsideLoader() {
        return !ENCLOSING.get().isEmpty();
    }

    /**
     * Leads a flight or waits for one. The second flight that a caller meets began after it, and so suits it.
     *
     * @param loader gives the read its result
     */
    void resolve(CacheRead<?> read, Runnable loader) {
        if (ENCLOSING.get().contains(nameOf(read))) {
            throw new IllegalArgumentException("the loader of " + store.logged(read.key) + " asks for its own key");
        }
        while (!read.hasResult()) {
            checkCancellation();
            var own = new Flight(Clock.nowMs() + LOAD_WAIT_MS, isInsideLoader(), new CompletableFuture<>());
            var flight = flights.merge(read.key, own, Flight::orElse);
            if (flight != own) read.awaited++;
            if (flight == own || read.awaited > AWAITED_LOADS_MAX) lead(own, read, loader);
            else follow(flight, read);
        }
    }

    /** Saves later callers the wait for a load that they could not use. */
    void detach(ByteString key) {
        flights.remove(key);
    }

    void detachAll() {
        flights.clear();
    }

    private static void follow(Flight flight, CacheRead<?> read) {
        var shared = await(flight);
        if (shared != null && shared.isUncacheable()) {
            read.awaited = AWAITED_LOADS_MAX; // The next value would be no better.
            return;
        }
        if (shared == null || shared.currentAtNanos - read.beganNanos <= 0) return;
        if (shared.failure != null) throw shared.failure;
        try {
            read.take(shared.bytes);
        } catch (RuntimeException ofCodec) { // This caller may have another type.
            read.awaited = AWAITED_LOADS_MAX;
        }
    }

    private static Shared await(Flight flight) {
        while (!flight.isOverdue()) {
            try {
                return flight.end.get(CHECK_MS, MILLISECONDS);
            } catch (TimeoutException | ExecutionException notYet) {
                checkCancellation();
            } catch (InterruptedException interrupted) {
                throw cancelled();
            }
        }
        return null;
    }

    /** If its caller is cancelled, one of the waiting callers starts the next flight. */
    private void lead(Flight flight, CacheRead<?> read, Runnable loader) {
        Shared shared = null;
        try {
            store.askForTicket(read, true);
            if (!read.hasResult()) {
                if (read.ticket.isEmpty()) loadWithoutTicket(read, loader);
                else loadAndFill(read, loader);
            }
            shared = new Shared(read.bytes, null, read.currentAtNanos);
        } catch (RuntimeException failure) {
            if (!hasLeft(read) && !isOfInterrupt(failure))
                shared = new Shared(Optional.empty(), failure, read.currentAtNanos);
            throw failure;
        } finally {
            flights.remove(read.key, flight);
            flight.end.complete(shared);
        }
    }

    /** Nodes and drivers give up shortly before a deadline, which is this caller's alone. */
    private static boolean hasLeft(CacheRead<?> read) {
        var deadline = Context.current().getDeadline();
        boolean isNearDeadline = deadline != null && deadline.timeRemaining(MILLISECONDS) < read.waitedMs() / 4;
        return isNearDeadline || Pipeline.cancellation() != null;
    }

    /** Many loaders wrap an InterruptedException without restoring the thread's flag. */
    private static boolean isOfInterrupt(Throwable failure) {
        return Stream.iterate(failure, Objects::nonNull, Throwable::getCause)
                .limit(CAUSES_MAX)
                .anyMatch(InterruptedException.class::isInstance);
    }

    private void loadAndFill(CacheRead<?> read, Runnable loader) {
        var isLoading = new AtomicBoolean(true);
        store.renewWhile(isLoading, read.key, read.ticket);
        try {
            run(read, loader);
            // A stored value shows that no invalidation was confirmed before it was sent.
            long sentAt = System.nanoTime();
            if (!read.isCacheable()) store.giveUp(read.key, read.ticket);
            else if (store.fill(read.key, read.ticket, read.bytes)) read.currentAtNanos = sentAt;
        } catch (RuntimeException | Error failure) {
            store.giveUp(read.key, read.ticket);
            throw failure;
        } finally {
            isLoading.set(false);
        }
    }

    /** Waits for a slot, unless it is inside another load, which may hold the last one. */
    private void loadWithoutTicket(CacheRead<?> read, Runnable loader) {
        boolean needsSlot = !isInsideLoader();
        if (needsSlot) takeSlot(read);
        try {
            if (!store.hasWriteBehind(read.key)) read.currentAtNanos = System.nanoTime();
            run(read, loader);
        } finally {
            if (needsSlot) bypassSlots.release();
        }
    }

    private void takeSlot(CacheRead<?> read) {
        var deadline = Context.current().getDeadline();
        long waitMs = deadline == null ? LOAD_WAIT_MS : Math.min(LOAD_WAIT_MS, deadline.timeRemaining(MILLISECONDS));
        try {
            if (bypassSlots.tryAcquire(waitMs, MILLISECONDS)) return;
        } catch (InterruptedException interrupted) {
            throw cancelled();
        }
        read.currentAtNanos = System.nanoTime();
        throw new HoldfastException(Failures.refused(
                Reason.REASON_BUSY, "the load has waited " + waitMs + " ms for others: see maxBypassLoads"));
    }

    private void run(CacheRead<?> read, Runnable loader) {
        ENCLOSING.get().add(nameOf(read));
        try {
            store.telemetry.observeLoader(loader);
        } finally {
            ENCLOSING.get().remove(nameOf(read));
        }
    }

    private Map.Entry<String, ByteString> nameOf(CacheRead<?> read) {
        return Map.entry(store.caller.pipeline().namespace, read.key);
    }

    private static void checkCancellation() {
        var cancellation = Pipeline.cancellation();
        if (cancellation != null) throw new HoldfastException(cancellation);
    }

    private static HoldfastException cancelled() {
        Thread.currentThread().interrupt();
        return new HoldfastException(Failures.CANCELLED);
    }
}
