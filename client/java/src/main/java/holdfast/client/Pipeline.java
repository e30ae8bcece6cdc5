package holdfast.client;

import static holdfast.v1.Types.Reason.REASON_DEADLINE;
import static holdfast.v1.Types.Reason.REASON_STOPPED;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Answers;
import holdfast.v1.CacheOuterClass.StreamResponse;
import holdfast.v1.CacheOuterClass.Welcome;
import holdfast.v1.Types;
import io.grpc.ConnectivityState;
import io.grpc.Context;
import io.grpc.Deadline;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;

/**
 * Holds a client's calls from their submission to their end, and connects the parts that they pass:
 *
 * <pre>
 * Backpressure, KeyOrder, Sender (with Router), Outbox, Connection, Results, and perhaps Sender again
 * </pre>
 *
 * <p>Every call ends exactly once, at the latest by its deadline. Unless a method says otherwise, only tasks of the
 * {@link Guard} call it.
 */
final class Pipeline implements Nodes.Events {
    private static final long TICK_MS = 10;
    private static final long IDLE_TICK_MS = 200;
    private static final long IDLE_AFTER_MS = 1000;
    /** A tick that is so late means that this process did not run. */
    private static final long PAUSE_MS = 150;

    private static final Types.Error CLUSTER_REPLACED =
            Failures.refused(REASON_STOPPED, "the cluster was replaced before the call was sent");

    final String namespace;
    /** The positions of the namespace. */
    final Span positions;

    final Guard guard;
    final Session session = new Session();
    final SessionTokens tokens;
    final ShardTable shards;
    final Nodes nodes;
    final Router router;
    final Sender sender;
    final Results results;
    final Markers markers = new Markers();
    final NearCache near;
    final Outages outages;
    final Invalidations invalidations;
    final WriteBehindPrefixes writeBehind;
    final Telemetry telemetry;

    /** Tests turn it off before the start, because on a busy machine their node may answer a ping too late. */
    boolean givesUpSilentNodes = true;

    private final long timeoutMs;
    private final long firstTimeoutMs;
    private final KeyOrder order;
    private final Backpressure backpressure =
            new Backpressure(Runtime.getRuntime().maxMemory() / 4);
    /** Calls behind a long queue of their own key have separate limits, so that they cannot crowd out other keys. */
    private final Backpressure backpressureAtBusyKeys =
            new Backpressure(Runtime.getRuntime().maxMemory() / 8);

    private final BusyKeys busyKeys = new BusyKeys();
    /** The open calls by their timeout, so that each set is in the order of their deadlines. */
    private final Map<Long, Set<Call<?>>> calls = new HashMap<>();

    private final Thread timer = Threads.daemon("holdfast-timer", this::keepTime);
    private long usedAt = Clock.nowMs();
    private volatile boolean isInUse = true;
    private volatile boolean wasServed;
    private volatile boolean isClosed;

    Pipeline(List<Endpoint> endpoints, Credentials credentials, Settings settings) {
        namespace = settings.namespace();
        timeoutMs = settings.timeoutMs();
        firstTimeoutMs = settings.firstTimeoutMs();
        positions = Span.ofNamespace(namespace);
        tokens = new SessionTokens(positions);
        shards = new ShardTable(namespace);
        sender = new Sender(this);
        results = new Results(this);
        guard = new Guard(sender::flush);
        nodes = new Nodes(endpoints, credentials, session.id, guard, this);
        router = new Router(nodes, shards, namespace);
        order = new KeyOrder(turn -> guard.run(() -> sender.route(turn)));
        near = new NearCache(this, settings.near());
        outages = new Outages(this, settings.outageTimeoutMs());
        invalidations = new Invalidations(this);
        writeBehind = new WriteBehindPrefixes(namespace);
        telemetry = new Telemetry(settings, near, invalidations);
    }

    // ---- for any thread ----

    void start() {
        timer.start();
        near.watches.forEach(NearWatch::start);
    }

    /** The timeout of a call that is made now. */
    long timeoutMs() {
        return wasServed ? timeoutMs : firstTimeoutMs;
    }

    /** The timeout once the cluster has answered. */
    long usualTimeoutMs() {
        return timeoutMs;
    }

    boolean wasServed() {
        return wasServed;
    }

    boolean isClosed() {
        return isClosed;
    }

    /** Makes a call and waits for its result. Throws HoldfastException. */
    <T> T call(Call<T> call) {
        submitAll(List.of(call));
        awaitEnd(call);
        if (call.failure != null) throw new HoldfastException(call.finalFailure());
        return call.result;
    }

    /**
     * Waits for a node on behalf of a stub, and only for one of the present cluster. Throws HoldfastException.
     *
     * @param deadline the stub's, which replaces the client's timeout; may be null
     */
    Connection awaitConnection(Deadline deadline) {
        int intended = nodes.generation;
        var connection = awaitConnectionTo(intended, deadline);
        if (connection.channel.getState(false) == ConnectivityState.READY) return connection;
        guard.run(() -> nodes.saidGoodbye(connection)); // gRPC has seen a GOAWAY, but its callback has yet to run
        return awaitConnectionTo(intended, deadline);
    }

    /** @param intended the generation of the cluster that the caller means, or 0 for any */
    private Connection awaitConnectionTo(int intended, Deadline deadline) {
        var call = new ConnectionCall();
        if (deadline != null) call.timeoutMs = Math.max(1, deadline.timeRemaining(MILLISECONDS));
        var connection = call(call);
        if (intended != 0 && intended != call.generation) throw new HoldfastException(CLUSTER_REPLACED);
        return connection;
    }

    /** Starts blocking calls of this thread, which must then await each. */
    void submitAll(List<? extends Call<?>> blocking) {
        var cancellation = cancellation();
        blocking.forEach(call -> call.place(shards.units())); // hashing needs no lock
        guard.run(() -> {
            for (var call : blocking) {
                call.failure = cancellation == null ? admit(call) : cancellation;
                if (call.failure == null) continue;
                call.isEnded = true;
                guard.deliverLater(call);
            }
        });
    }

    /** Starts an asynchronous call. False: it is refused with its {@code failure}, and will not be delivered. */
    boolean submit(Call<?> call) {
        var overload = call.isUrgent() ? null : backpressureOf(call).standingRefusal();
        call.failure = isClosed ? Failures.CLOSED : overload;
        if (call.failure != null) return false;
        call.place(shards.units());
        guard.run(() -> call.failure = admit(call));
        return call.turn != null;
    }

    /** Starts a call that has no order, and that no interrupt cancels. Gives its failure, or null, on any thread. */
    CompletableFuture<Types.Error> detach(Call<?> call) {
        var end = new CompletableFuture<Types.Error>();
        call.skipsOrder = true;
        call.onEnd = () -> end.complete(call.failure == null ? null : call.finalFailure());
        if (!submit(call)) call.onEnd.run();
        return end;
    }

    /** Waits for a blocking call. An interrupt cancels it, and so does the end of the thread's gRPC context. */
    void awaitEnd(Call<?> call) {
        var context = Context.current();
        if (context == Context.ROOT) {
            park(call);
        } else {
            Context.CancellationListener listener = cancelled -> cancel(call, cancellationOf(cancelled));
            context.addListener(listener, Runnable::run);
            park(call);
            context.removeListener(listener);
        }
    }

    /** Ends a call, unless it has ended. */
    void cancel(Call<?> call, Types.Error why) {
        guard.run(() -> {
            if (call.isEnded || call.turn == null) return;
            call.failure = null; // whatever has failed before, this is why the call ends
            fail(call, why);
        });
    }

    /** Ends all calls and connections. */
    void close() {
        if (isClosed) return;
        invalidations.drain();
        guard.run(() -> {
            isClosed = true;
            calls.values().forEach(open -> open.forEach(call -> cancel(call, Failures.CLOSED)));
            guard.run(nodes::close);
        });
        LockSupport.unpark(timer);
        telemetry.close();
        invalidations.close();
    }

    /** Why this thread must make no call, or null. */
    static Types.Error cancellation() {
        if (Thread.currentThread().isInterrupted()) return Failures.CANCELLED;
        var context = Context.current();
        return context.isCancelled() ? cancellationOf(context) : null;
    }

    private static Types.Error cancellationOf(Context context) {
        if (!(context.cancellationCause() instanceof TimeoutException)) return Failures.CANCELLED;
        return Failures.refused(REASON_DEADLINE, "the deadline of the caller's gRPC context has passed");
    }

    private void park(Call<?> call) {
        while (!call.isDelivered()) {
            if (Thread.currentThread().isInterrupted()) {
                cancel(call, Failures.CANCELLED);
                return; // it has ended under the lock, by this thread or another
            }
            LockSupport.park(this);
        }
    }

    // ---- the life of a call ----

    /** Starts a read whose result nobody needs. */
    Call<?> startProbe(ByteString key, Options.Read read, long probeTimeoutMs) {
        var probe = Operations.RAW.get(key, read);
        probe.timeoutMs = probeTimeoutMs;
        probe.skipsOrder = true;
        probe.showsMarkers = true;
        startOwn(probe);
        return probe;
    }

    private void startOwn(Call<?> call) {
        call.onEnd = () -> {};
        call.failure = admit(call);
        call.isEnded = call.failure != null;
    }

    private Backpressure backpressureOf(Call<?> call) {
        return busyKeys.wouldDelay(call) ? backpressureAtBusyKeys : backpressure;
    }

    /** Returns why the call is refused, or null. */
    private Types.Error admit(Call<?> call) {
        if (isClosed) return Failures.CLOSED;
        if (call.timeoutMs == 0) call.timeoutMs = timeoutMs();
        call.backpressure = backpressureOf(call);
        var problem = call.problem();
        var refusal = problem == null ? call.backpressure.refusal(call) : problem;
        if (refusal != null) return refusal;
        if (!outages.enter(call)) return Outages.SHARD_IS_DOWN;
        markers.deletionsBefore(call).forEach(this::startOwn); // The order of their keys makes the call wait.
        usedAt = Clock.nowMs();
        call.deadline = usedAt + call.timeoutMs;
        calls.computeIfAbsent(call.timeoutMs, timeout -> new LinkedHashSet<>()).add(call);
        call.backpressure.opened(call);
        busyKeys.opened(call);
        near.opened(call);
        order.add(call);
        if (!isInUse) {
            isInUse = true;
            LockSupport.unpark(timer);
        }
        return null;
    }

    /** An attempt of the call is sent. */
    void takeOff(Call<?> call) {
        call.isInFlight = true;
        call.turn.inFlight++;
        call.backpressure.sent();
    }

    /** The call no longer waits for the result of an attempt. */
    void land(Call<?> call) {
        call.isInFlight = false;
        call.turn.inFlight--;
        call.backpressure.landed();
    }

    /** A node has served the call. */
    void noteService(Call<?> call) {
        call.backpressure.served();
        if (!wasServed && !(call instanceof ConnectionCall)) wasServed = true;
    }

    /** Ends a call in any state, for a reason of the client. An attempt in flight may still take effect. */
    void fail(Call<?> call, Types.Error why) {
        boolean wasInFlight = call.isInFlight;
        if (wasInFlight) {
            call.doubt();
            land(call);
        }
        call.note(why);
        end(call);
        if (wasInFlight) results.settle(call.turn);
    }

    /** Ends a call that is not in flight, with its result or its failure. */
    void end(Call<?> call) {
        call.isEnded = true;
        near.ended(call);
        markers.hideIn(call);
        outages.ended(call);
        call.release();
        calls.get(call.timeoutMs).remove(call);
        session.forget(call);
        call.backpressure.ended(call);
        busyKeys.ended(call);
        guard.deliverLater(call);
        call.turn.open--;
        if (call.turn.open == 0) order.finish(call.turn);
    }

    // ---- news of the nodes ----

    @Override
    public void connected(Welcome welcome, boolean isNewCluster) {
        if (isNewCluster) {
            tokens.confirm(ClusterIdentity.of(welcome));
            shards.clear();
            writeBehind.clear();
            near.watches.forEach(NearWatch::reset);
        }
        if (welcome.hasStored()) writeBehind.learn(welcome.getStored());
        router.learn(welcome, Clock.nowMs());
        sender.takeAwaitingNode().forEach(sender::route);
    }

    @Override
    public void answered(Connection connection, Answers answers, long now) {
        results.answered(connection, answers, now);
    }

    @Override
    public void announced(StreamResponse response) {
        if (response.hasStored()) writeBehind.learn(response.getStored());
        if (response.getThrottled()) outages.throttle(0);
    }

    @Override
    public void left(Connection connection) {
        if (connection.ending != null) results.lost(connection);
        for (var outbox : List.of(connection.forwarded, connection.direct)) {
            var unsent = outbox.drain();
            guard.run(() -> unsent.forEach(sender::route));
        }
    }

    @Override
    public void rejected(Types.Error why) {
        var refusal = Failures.withOutcome(why, Types.Outcome.OUTCOME_REFUSED);
        for (var turn : sender.takeAwaitingNode()) {
            for (var call : turn.calls) {
                if (!call.isEnded) fail(call, refusal);
            }
        }
    }

    // ---- time ----

    private void keepTime() {
        long dueAt = Clock.nowMs();
        while (!isClosed) {
            long planned = dueAt;
            try {
                guard.run(() -> tick(planned));
            } catch (RuntimeException | OutOfMemoryError problem) { // without the timer, calls would have no deadline
                timer.getUncaughtExceptionHandler().uncaughtException(timer, problem);
            }
            long pauseMs = isInUse ? TICK_MS : IDLE_TICK_MS;
            dueAt = Clock.nowMs() + pauseMs;
            LockSupport.parkNanos(this, MILLISECONDS.toNanos(pauseMs));
        }
    }

    private void tick(long dueAt) {
        if (isClosed) return;
        long now = Clock.nowMs();
        calls.values().forEach(open -> expire(open, now));
        calls.values().removeIf(Set::isEmpty);
        outages.tick(now);
        near.reports.tick(now);
        isInUse = !calls.isEmpty() || now - usedAt < IDLE_AFTER_MS;
        nodes.tick(now, timeoutMs, isInUse, now - dueAt > PAUSE_MS || !givesUpSilentNodes);
        results.tick(now);
        router.tick(now);
        sender.dropEnded();
        if (nodes.generation > 0) {
            backpressure.tick(now, timeoutMs);
            backpressureAtBusyKeys.tick(now, timeoutMs);
        }
    }

    private void expire(Set<Call<?>> open, long now) {
        Types.Error late = null;
        while (!open.isEmpty()) {
            var oldest = open.iterator().next();
            if (oldest.deadline > now) return;
            if (late == null) late = lateFailure(oldest.timeoutMs);
            boolean hasOtherCause = oldest.failure != null && nodes.ready.isEmpty();
            if (hasOtherCause) oldest.failure = Failures.withNote(oldest.failure, late.getMessage());
            fail(oldest, late);
        }
    }

    private Types.Error lateFailure(long waitedMs) {
        if (nodes.ready.isEmpty()) return nodes.noAnswer();
        return Failures.refused(REASON_DEADLINE, "no result within the timeout of " + waitedMs + " ms");
    }
}
