package holdfast.client;

import static holdfast.v1.Types.Reason.REASON_DEADLINE;
import static holdfast.v1.Types.Reason.REASON_STOPPED;

import com.google.protobuf.ByteString;
import holdfast.client.SessionTokens.Basis;
import holdfast.v1.CacheOuterClass.StreamRequest;
import holdfast.v1.Types;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Queue;

/** Takes turns to their nodes: in frames, or as unary calls. */
final class Sender {
    private static final int UNARY_CALLS_MAX = 256;
    private static final int FRAME_TRACES_MAX = 128; // Nodes ignore any others.
    private static final long CLOCK_MARGIN_MS = 1000;
    private static final long FIRST_ATTEMPT_MS = 1000;
    private static final Types.Error TOO_LATE_TO_SEND =
            Failures.refused(REASON_DEADLINE, "the call has waited in the client for most of its timeout");
    private static final Types.Error NEW_CLUSTER =
            Failures.unknown(REASON_STOPPED, "the cluster was created again, and cannot tell what became of the write");
    private static final Types.Error REPLACED_BETWEEN_PAGES =
            Failures.refused(REASON_STOPPED, "the cluster was replaced between two pages: start again");

    private final Pipeline pipeline;
    private final Queue<Turn> awaitingNode = new ArrayDeque<>();
    private final Queue<Turn> awaitingUnaryCall = new ArrayDeque<>();
    private int unaryCalls;

    Sender(Pipeline pipeline) {
        this.pipeline = pipeline;
    }

    /** Queues the next attempt of the turn's open calls. */
    void route(Turn turn) {
        var first = turn.firstOpen();
        if (first == null) return;
        long now = Clock.nowMs();
        var shards = pipeline.shards;
        turn.shard = first.key.isEmpty() ? shards.ofGroup(0) : shards.locate(first.place(shards.units()));
        boolean mayGoDirectly = first instanceof FramedCall && turn.failedAt == null;
        var direct = mayGoDirectly ? pipeline.router.direct(first, turn.shard, now) : null;
        if (direct != null) {
            direct.direct.add(turn);
            return;
        }
        var connection = pipeline.router.any(turn.shard, turn.failedAt, now);
        if (connection == null) awaitingNode.add(turn);
        else if (!(first instanceof UnaryCall<?> unary)) connection.forwarded.add(turn);
        else if (unaryCalls >= UNARY_CALLS_MAX && !first.isUrgent()) awaitingUnaryCall.add(turn);
        else sendAlone(unary, connection, now);
    }

    /** Removes the turns that wait for any connection. */
    List<Turn> takeAwaitingNode() {
        var turns = List.copyOf(awaitingNode);
        awaitingNode.clear();
        return turns;
    }

    void dropEnded() {
        Outbox.dropEnded(awaitingNode);
        Outbox.dropEnded(awaitingUnaryCall);
    }

    void unaryCallStarted() {
        unaryCalls++;
    }

    void unaryCallEnded() {
        unaryCalls--;
    }

    /** Sends whatever may leave. */
    void flush() {
        while (unaryCalls < UNARY_CALLS_MAX && !awaitingUnaryCall.isEmpty()) route(awaitingUnaryCall.remove());
        for (var connection : pipeline.nodes.ready) {
            boolean hasSent = true;
            while (hasSent) {
                // Forwarded ones first: they are few, and mostly retries.
                hasSent = sendFrame(connection, connection.forwarded) || sendFrame(connection, connection.direct);
            }
        }
    }

    /** Adds the token entries of a SESSION read, or makes it linearizable. */
    void collectToken(Call<?> read, RangeMap entries) {
        if (read.mustBeLinearizable) return;
        var basis = pipeline.tokens.collect(positionsOf(read), entries);
        read.hasClaim = basis == Basis.CLAIMED;
        read.mustBeLinearizable = basis == Basis.UNPROVEN;
    }

    /** The positions of the call's shard, or more. */
    Span shardPositionsOf(Call<?> call) {
        if (!knowsPlaceOf(call)) return pipeline.positions;
        var shard = pipeline.shards.locate(call.place(pipeline.shards.units()));
        return pipeline.positions.places(shard.start, shard.end);
    }

    private Span positionsOf(Call<?> call) {
        return knowsPlaceOf(call) ? pipeline.positions.place(call.place(pipeline.shards.units())) : pipeline.positions;
    }

    /** A group that the map lacks may be of a namespace that was created again, with other hashing. */
    private boolean knowsPlaceOf(Call<?> call) {
        return call.turn.shard.isKnown() && pipeline.tokens.highestGroup() <= pipeline.shards.highestGroup();
    }

    private void sendAlone(UnaryCall<?> call, Connection connection, long now) {
        var turn = call.turn;
        turn.isSealed = true;
        if (!begin(call, now)) {
            pipeline.guard.run(() -> route(turn));
            return;
        }
        long timeoutMs = Math.min(call.deadline - now, attemptMs(connection, turn.failures));
        call.send(new UnaryAttempt(pipeline, call, connection, Math.max(1, timeoutMs)));
    }

    /** Returns whether it has taken turns from the outbox. */
    private boolean sendFrame(Connection connection, Outbox outbox) {
        if (outbox.isEmpty()) return false;
        long now = Clock.nowMs();
        var window = connection.window;
        if (!window.mayLeave(now)) return false;
        var turns = outbox.take(window.isCrowded());
        var frame = new Window.Frame(outbox.isForwarded, now);
        var request = StreamRequest.newBuilder();
        RangeMap entries = null;
        long latestDeadline = now;
        int mostFailures = 0;
        for (var turn : turns) {
            turn.isSealed = true;
            mostFailures = Math.max(mostFailures, turn.failures);
            for (var call : turn.calls) {
                if (call.isEnded || !begin(call, now)) continue;
                if (!call.needsIdentity()) call.sequence = pipeline.session.nextSequence();
                if (call.isSessionRead()) {
                    if (entries == null) entries = new RangeMap();
                    collectToken(call, entries);
                }
                var operation = (FramedCall<?>) call;
                request.addOperations(operation.encode());
                if (connection.takesTraces) addTrace(request, call);
                window.add(frame, operation, turn.shard);
                latestDeadline = Math.max(latestDeadline, call.deadline);
            }
        }
        if (request.getOperationsCount() > 0) {
            long timeoutMs = Math.max(1, Math.min(latestDeadline - now, attemptMs(connection, mostFailures)));
            request.setNamespace(pipeline.namespace).setForward(outbox.isForwarded);
            request.setTimeoutMs((int) timeoutMs).setAnsweredBelow(pipeline.session.answeredBelow());
            if (entries != null) request.setToken(pipeline.tokens.toToken(entries));
            window.sent(frame, timeoutMs);
            connection.send(request.build());
        }
        return !turns.isEmpty();
    }

    private static void addTrace(StreamRequest.Builder frame, Call<?> call) {
        var headers = call.traceHeaders();
        if (headers.isEmpty() || frame.getTracesCount() == FRAME_TRACES_MAX) return;
        frame.addTracesBuilder()
                .setSequence(call.sequence)
                .setTraceparent(ByteString.copyFromUtf8(headers.get("traceparent")))
                .setTracestate(ByteString.copyFromUtf8(headers.getOrDefault("tracestate", "")));
    }

    /** How long a node may work on an attempt. One that is cut off from the others must leave time for them. */
    private long attemptMs(Connection connection, int failures) {
        if (pipeline.nodes.ready.size() == 1) return Long.MAX_VALUE;
        return (long) (Math.max(FIRST_ATTEMPT_MS, 8 * connection.window.usualMs()) * Math.pow(1.5, failures));
    }

    /** Begins an attempt. False: the call must not be sent, and has ended. */
    private boolean begin(Call<?> call, long now) {
        var obstacle = obstacle(call, now);
        if (obstacle != null) {
            pipeline.fail(call, obstacle);
            return false;
        }
        if (call.generation != pipeline.nodes.generation) pipeline.session.forget(call);
        if (call.needsIdentity() && call.notAfterMs == 0) {
            long notAfterMs = pipeline.shards.stampAt(call.turn.shard, call.deadline) + CLOCK_MARGIN_MS;
            pipeline.session.identify(call, notAfterMs);
        }
        call.generation = pipeline.nodes.generation;
        call.latestClaim = pipeline.tokens.latestClaim();
        call.sentAt = now;
        pipeline.takeOff(call);
        return true;
    }

    private Types.Error obstacle(Call<?> call, long now) {
        if (call.isInDoubt && call.generation != pipeline.nodes.generation) return NEW_CLUSTER;
        boolean isBound = call.boundGeneration != 0;
        if (isBound && call.boundGeneration != pipeline.nodes.generation) return REPLACED_BETWEEN_PAGES;
        if (now > call.lastStart()) return TOO_LATE_TO_SEND;
        return call.isSessionRead() ? pipeline.tokens.takeRefutation() : null;
    }
}
