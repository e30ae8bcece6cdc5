package holdfast.client;

import static java.lang.System.Logger.Level.ERROR;

import com.google.protobuf.ByteString;
import holdfast.v1.Types;
import holdfast.v1.Types.Reason;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;

/** Sends the invalidations of all caches of a client, and retries those that fail. All threads may use it. */
final class Invalidations {
    /** Bounds the memory. Beyond it, a cache's whole prefix is invalidated instead. */
    private static final int PENDING_KEYS_MAX = 100_000;

    private static final long DRAIN_PAUSE_MS = 20;
    /** No retry would mend these. */
    private static final Set<Reason> MISTAKES =
            Set.of(Reason.REASON_INVALID, Reason.REASON_PERMISSION_DENIED, Reason.REASON_UNKNOWN_NAMESPACE);

    private final Pipeline pipeline;
    private final RetryQueue keys;
    /** They have their own queue, so that a slow prefix holds up no key. */
    private final RetryQueue prefixes;

    private final AtomicInteger firstAttempts = new AtomicInteger();
    private final Thread shutdownHook = new Thread(this::finishAtShutdown, "holdfast-shutdown");
    /** Null before the first invalidation. */
    private Long startEndsAt;

    Invalidations(Pipeline pipeline) {
        this.pipeline = pipeline;
        keys = new RetryQueue(pipeline, key -> pipeline.detach(guardedDeletion(key)));
        prefixes = new RetryQueue(
                pipeline, prefix -> CompletableFuture.completedFuture(deleteAll(new Caller(pipeline, 0), prefix)));
    }

    /** Returns false if the invalidation is pending. */
    boolean invalidate(Caller caller, ByteString prefix, ByteString key) {
        return attempt(() -> delete(caller, key), () -> {
            if (keys.pending().size() < PENDING_KEYS_MAX) keys.add(key);
            else prefixes.add(prefix);
        });
    }

    /** Returns false if the invalidation is pending. */
    boolean invalidateAll(Caller caller, ByteString prefix) {
        return attempt(() -> deleteAll(caller, prefix), () -> prefixes.add(prefix));
    }

    /**
     * Waits for the retries of a pending invalidation, and returns whether they have succeeded.
     *
     * @param name the key or the prefix
     */
    boolean awaitRetries(ByteString name, long deadline) {
        awaitWhile(() -> covers(name), deadline);
        return !covers(name);
    }

    /** Whether the key must be bypassed, because its invalidation is pending. */
    boolean covers(ByteString key) {
        if (count() == 0) return false;
        return keys.pending().contains(key) || prefixes.pending().stream().anyMatch(key::startsWith);
    }

    int count() {
        return keys.pending().size() + prefixes.pending().size();
    }

    /** Waits until all are confirmed, but at most for the client's timeout. */
    void drain() {
        awaitWhile(() -> firstAttempts.get() + count() > 0, Clock.nowMs() + pipeline.timeoutMs());
    }

    /** An interrupt does not end the wait. */
    private void awaitWhile(BooleanSupplier isPending, long deadline) {
        boolean wasInterrupted = false;
        while (isPending.getAsBoolean() && Clock.nowMs() < deadline && !pipeline.isClosed()) {
            wasInterrupted |= Thread.interrupted();
            Threads.pause(DRAIN_PAUSE_MS);
        }
        if (wasInterrupted) Thread.currentThread().interrupt();
    }

    void close() {
        unlessShuttingDown(() -> Runtime.getRuntime().removeShutdownHook(shutdownHook));
        reportLost();
    }

    private void finishAtShutdown() {
        drain();
        if (!pipeline.isClosed()) reportLost();
    }

    @SuppressWarnings("PMD.EmptyCatchBlock") // Hooks can no longer be changed.
    private static void unlessShuttingDown(Runnable change) {
        try {
            change.run();
        } catch (IllegalStateException shuttingDown) {
        }
    }

    private void reportLost() {
        var message = "The client has closed with %d pending invalidations, so old values may stay until they expire.";
        if (count() > 0) Log.LOGGER.log(ERROR, message.formatted(count()));
    }

    /** @param send gives the failure, or null */
    private boolean attempt(Supplier<Types.Error> send, Runnable retryLater) {
        firstAttempts.incrementAndGet();
        try {
            var failure = send.get();
            if (failure == null) return true;
            if (MISTAKES.contains(failure.getReason()) || pipeline.isClosed()) throw new HoldfastException(failure);
            retryLater.run();
            return false;
        } finally {
            firstAttempts.decrementAndGet();
        }
    }

    /**
     * Returns the failure, or null. Connecting can take longer than the outage timeout, and a short program may end right
     * after the call. So until the first answer, invalidations share one timeout of the client.
     */
    private Types.Error delete(Caller caller, ByteString key) {
        long leftMs = startEndsAt() - Clock.nowMs();
        if (pipeline.wasServed() || leftMs <= 0)
            return caller.detach(guardedDeletion(key)).join();
        return new Caller(pipeline, leftMs).detach(Operations.RAW.delete(key)).join();
    }

    private synchronized long startEndsAt() {
        if (startEndsAt == null) {
            startEndsAt = Clock.nowMs() + pipeline.usualTimeoutMs();
            if (!pipeline.isClosed())
                unlessShuttingDown(() -> Runtime.getRuntime().addShutdownHook(shutdownHook));
        }
        return startEndsAt;
    }

    /** Returns the failure, or null. */
    private Types.Error deleteAll(Caller caller, ByteString prefix) {
        // Deleting a prefix may take long, so a quick delete first finds out whether there is an outage.
        var failure = delete(caller, prefix);
        if (failure != null) return failure;
        try {
            new Holdfast<>(caller, Operations.RAW).deletePrefix(prefix);
            return null;
        } catch (HoldfastException error) {
            return error.details();
        }
    }

    private static OperationCall guardedDeletion(ByteString key) {
        var call = Operations.RAW.delete(key);
        call.usesBreaker = true;
        return call;
    }
}
