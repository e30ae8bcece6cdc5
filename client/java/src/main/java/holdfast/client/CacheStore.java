package holdfast.client;

import static java.util.concurrent.TimeUnit.SECONDS;

import com.google.protobuf.ByteString;
import holdfast.client.CacheRead.Outcome;
import holdfast.v1.CacheOuterClass.FillRequest;
import holdfast.v1.CacheOuterClass.LoadRequest;
import holdfast.v1.CacheOuterClass.LoadResponse;
import holdfast.v1.Types;
import holdfast.v1.Types.Level;
import holdfast.v1.Types.Reason;
import java.io.InvalidClassException;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Function;
import java.util.regex.Pattern;

/** The cluster's side of a {@link LoadingCache}: it finds values, takes tickets and fills them. */
final class CacheStore {
    /** How long a caller waits for the load of another before it starts its own. */
    static final long LOAD_WAIT_MS = 30_000;
    /** Keeps callers from taking turns if loads keep ending without a value. */
    static final int AWAITED_LOADS_MAX = 2;
    /** It is short, so that a node which waits for another caller's load is not taken for a frozen one. */
    private static final long NODE_WAIT_MS = 100;

    /** A node's own words for these two quote the database's error, which may quote the row. */
    private static final String ROW_IS_BEHIND = "write-behind has not yet stored its change: see `holdfast job list`";

    private static final Pattern REFUSAL = Pattern.compile("(?s)(?<=has refused the key): .*");

    private static final Executor IN_A_SECOND = CompletableFuture.delayedExecutor(1, SECONDS, Threads.BACKGROUND);

    final Caller caller;
    final CacheSettings settings;
    final CacheTelemetry telemetry;

    private final Pipeline pipeline;
    /** Whether a call has waited for an election in vain, and none has succeeded since. */
    private volatile boolean isInOutage;

    CacheStore(Caller caller, CacheSettings settings, CacheTelemetry telemetry) {
        this.caller = caller;
        this.settings = settings;
        this.telemetry = telemetry;
        pipeline = caller.pipeline();
    }

    boolean hasWriteBehind(ByteString key) {
        return settings.hasWriteBehind() || pipeline.writeBehind.covers(key);
    }

    void refuseWriteBehind(ByteString key) {
        if (!hasWriteBehind(key)) return;
        throw new IllegalStateException("write-behind would never store this value of " + logged(key)
                + " in the database: use set or remove of a LoadingCache with writeBehind()");
    }

    /** Until when an invalidation that begins now waits for its retries. */
    long deadlineOfInvalidation() {
        if (!settings.confirmsInvalidations()) return Clock.nowMs();
        return Clock.nowMs() + (caller.timeoutMs() == 0 ? pipeline.usualTimeoutMs() : caller.timeoutMs());
    }

    String logged(ByteString key) {
        return StoredKeys.logged(settings.prefix(), key);
    }

    /** Tries the near cache and a plain get. If neither has a hit, it runs {@code onMiss}. */
    void find(CacheRead<?> read, Runnable onMiss) {
        var get = plainGet(read.key, mayBeStale());
        if (isAnsweredFromMemory(get) && read.takeIfHit(get.result)) {
            telemetry.count(read);
            return;
        }
        telemetry.observeRead(read, () -> {
            // No invalidation reaches a former primary. It refuses the read, or in 0.7.0 answers at the level ANY.
            boolean isCurrent = false;
            try {
                isCurrent = ask(read, get) && get.servedAt != Level.LEVEL_ANY_VALUE;
            } catch (HoldfastException error) {
                if (error.reason() != Reason.REASON_READ_ONLY) throw error;
            }
            if (isCurrent) read.found = get.result;
            if (isCurrent && read.takeIfHit(get.result)) return;
            if (read.outcome != Outcome.BYPASS) read.outcome = Outcome.MISS;
            onMiss.run();
        });
    }

    /** Whether this thread may read from the near cache. A loader would store that staleness for a whole TTL. */
    boolean mayBeStale() {
        return !Loads.isInsideLoader() && OpenTickets.areOlderThan(settings.maxStalenessMs());
    }

    boolean hasHitInMemory(ByteString key) {
        var get = plainGet(key, mayBeStale());
        return isAnsweredFromMemory(get) && Markers.holdsResult(get.result);
    }

    private OperationCall plainGet(ByteString key, boolean mayBeStale) {
        var get = Operations.RAW.get(key, mayBeStale ? settings.read() : Options.LINEARIZABLE);
        get.showsMarkers = true;
        return get;
    }

    private boolean isAnsweredFromMemory(OperationCall get) {
        return !pipeline.invalidations.covers(get.key) && pipeline.near.answer(get);
    }

    /** Calls Load until the read has a result, or its caller must load the row, with a ticket or without. */
    void askForTicket(CacheRead<?> read, boolean claims) {
        long waitMs = Math.min(NODE_WAIT_MS, pipeline.outages.timeoutMs / 3);
        var request = LoadRequest.newBuilder().setWaitMs((int) waitMs);
        if (!claims) request.setWithoutClaim(true).setTicketMs(settings.ttl().ms);
        try {
            boolean isDecided = false;
            while (!isDecided) {
                read.currentAtNanos = System.nanoTime();
                var load = new LoadCalls.Load(read.key, request, ticket -> giveUp(read.key, ticket));
                isDecided = ask(read, load) ? decide(read, load.result, request) : !hasWriteBehind(read.key);
            }
        } catch (HoldfastException error) {
            read.currentAtNanos = System.nanoTime();
            if (error.reason() != Reason.REASON_WRONG_TYPE || hasWriteBehind(read.key)) throw error;
            bypass(read, error.details().getMessage());
        }
    }

    /** Keeps a claim alive for as long as the flag is set. */
    void renewWhile(AtomicBoolean isLoading, ByteString key, String ticket) {
        IN_A_SECOND.execute(() -> {
            if (!isLoading.get() || pipeline.isClosed()) return;
            var renewal =
                    new LoadCalls.Fill(key, ticket, FillRequest.newBuilder().setRenew(true));
            pipeline.detach(renewal).thenAccept(failure -> {
                if (failure != null || renewal.result) renewWhile(isLoading, key, ticket);
            });
        });
    }

    /** Returns whether the value, or its absence, was stored. */
    boolean fill(ByteString key, String ticket, Optional<ByteString> loaded) {
        boolean isTooLarge = loaded.isPresent() && loaded.get().size() > Operations.VALUE_BYTES_MAX;
        var message = "the value of %s is not cached, because it has more than 1 MiB: cache its parts";
        if (isTooLarge) telemetry.warn(message.formatted(logged(key)));
        long ttlMs = loaded.isPresent() ? settings.ttl().ms : settings.absentTtlMs();
        if (isTooLarge || ttlMs == 0 || pipeline.invalidations.covers(key)) {
            giveUp(key, ticket);
            return false;
        }
        var request = FillRequest.newBuilder().setTtlMs(ttlMs).setJitter(settings.jitter());
        loaded.ifPresentOrElse(request::setValue, () -> request.setAbsent(true));
        return send(new LoadCalls.Fill(key, ticket, request));
    }

    /** Returns the failure, or null. */
    Types.Error attempt(Call<?> call) {
        call.usesBreaker = !awaitsElection();
        var failure = caller.detach(call).join();
        if (failure != null && Failures.isOutage(failure)) noteOutage(call);
        else noteAnswer();
        return failure;
    }

    /** Whether a call for a value that no loader can restore goes without the breaker, and so has the whole timeout. */
    private boolean awaitsElection() {
        return settings.awaitsElections() && !isInOutage;
    }

    private void noteOutage(Call<?> failed) {
        if (!failed.usesBreaker) isInOutage = true;
    }

    private void noteAnswer() {
        if (isInOutage) isInOutage = false; // Hits of many threads should only read the field.
    }

    void giveUp(ByteString key, String ticket) {
        send(new LoadCalls.Fill(key, ticket, FillRequest.newBuilder().setGiveUp(true)));
    }

    private boolean send(LoadCalls.Fill fill) {
        fill.usesBreaker = true;
        var isStored = caller.detach(fill).thenApply(failure -> {
            if (failure != null && !Failures.mayPass(failure))
                telemetry.warn("a value is not cached: " + failure.getMessage());
            return failure == null && fill.result;
        });
        if (Pipeline.cancellation() != null) return false;
        return isStored.applyToEither(fill.abandoned, Function.identity()).join();
    }

    /** Makes a call for a read. Returns false if the read bypasses the cache instead. */
    private boolean ask(CacheRead<?> read, Call<?> call) {
        boolean isPending = pipeline.invalidations.covers(read.key);
        if (hasWriteBehind(read.key)) {
            if (read.outcome == Outcome.BYPASS) read.outcome = Outcome.MISS; // The job was announced only just now.
            if (isPending) caller.call(Operations.RAW.delete(read.key));
            caller.callCluster(call);
            return true;
        }
        if (isPending || read.outcome == Outcome.BYPASS || !callUnlessDown(read, call)) {
            read.outcome = Outcome.BYPASS;
            return false;
        }
        return true;
    }

    private boolean callUnlessDown(CacheRead<?> read, Call<?> call) {
        call.usesBreaker = read.hasLoader || !awaitsElection();
        try {
            caller.callCluster(call);
            noteAnswer();
            return true;
        } catch (HoldfastException error) {
            if (!Failures.isOutage(error.details()) || Pipeline.cancellation() != null || pipeline.isClosed())
                throw error;
            noteOutage(call);
            telemetry.warn("reads bypass the cache: " + error.details().getMessage());
            return false;
        }
    }

    /** Returns false if the request must be sent again. */
    private boolean decide(CacheRead<?> read, LoadResponse response, LoadRequest.Builder request) {
        return switch (response.getState()) {
            case STATE_ABSENT -> {
                read.take(Optional.empty());
                yield true;
            }
            case STATE_VALUE -> takeValue(read, response, request);
            case STATE_ROW_IS_BEHIND -> {
                if (read.waitedMs() <= caller.effectiveTimeoutMs()) yield false;
                throw cannotLoad(Reason.REASON_DEADLINE, read, ROW_IS_BEHIND);
            }
            default -> takeTicket(read, response);
        };
    }

    private boolean takeValue(CacheRead<?> read, LoadResponse response, LoadRequest.Builder request) {
        try {
            read.take(Optional.of(response.getValue()));
            return true;
        } catch (RuntimeException ofCodec) {
            boolean isUsual = ofCodec.getCause() instanceof InvalidClassException; // after each start
            var message = "the value of %s cannot be decoded (%s), so it is loaded again";
            if (!isUsual)
                telemetry.warn(
                        message.formatted(logged(read.key), ofCodec.getClass().getName()));
            request.setRejectedRevision(response.getRevision());
            return false;
        }
    }

    private boolean takeTicket(CacheRead<?> read, LoadResponse response) {
        if (response.getHeader().getLevelValue() > Level.LEVEL_LINEARIZABLE_VALUE && hasWriteBehind(read.key)) {
            throw cannotLoad(Reason.REASON_READ_ONLY, read, "only the primary knows whether its row lacks a write");
        }
        if (response.getState() == LoadResponse.State.STATE_WAIT) {
            if (response.getRevision() != read.awaitedClaim) read.awaited++;
            read.awaitedClaim = response.getRevision();
            if (read.waitedMs() < LOAD_WAIT_MS && read.awaited <= AWAITED_LOADS_MAX) return false;
        }
        read.ticket = response.getTicket();
        if (read.ticket.isEmpty()) bypass(read, response.getReason());
        return true;
    }

    private void bypass(CacheRead<?> read, String reason) {
        read.outcome = Outcome.BYPASS;
        telemetry.warn("values are not cached, such as that of " + logged(read.key) + ": "
                + REFUSAL.matcher(reason).replaceFirst(""));
    }

    private HoldfastException cannotLoad(Reason reason, CacheRead<?> read, String why) {
        return new HoldfastException(Failures.refused(reason, logged(read.key) + " cannot be loaded: " + why));
    }
}
