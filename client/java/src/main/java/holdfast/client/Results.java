package holdfast.client;

import static holdfast.v1.Types.Outcome.OUTCOME_REFUSED;

import holdfast.v1.CacheGrpc;
import holdfast.v1.CacheOuterClass.Answers;
import holdfast.v1.CacheOuterClass.GetTimeRequest;
import holdfast.v1.CacheOuterClass.Result;
import holdfast.v1.Types;
import holdfast.v1.Types.Level;
import holdfast.v1.Types.Reason;
import java.util.Comparator;
import java.util.Map;
import java.util.PriorityQueue;
import java.util.Queue;

/**
 * Decides what follows an attempt: the end of its call, or a retry.
 *
 * <p>A turn is retried only when none of its calls is in flight, and a write is not retried once a later one of its
 * turn was served. Nor is a refused write while a later one is in doubt. So writes of a key never overtake each other.
 */
final class Results {
    private static final int REPAIRS_MAX = 2;
    private static final Types.Error OUT_OF_ORDER = Failures.unknown(
            Reason.REASON_BUSY,
            "after a lost answer, the writes of this key have taken effect in another order: read the key");

    /**
     * Where a failure comes from.
     *
     * @param isForwarded whether the node was to find the shard itself
     * @param isUnary whether the attempt was a unary call
     * @param stampMs the time of the call's group; 0: not known
     */
    record Origin(Connection connection, boolean isForwarded, boolean isUnary, long stampMs) {}

    private final Pipeline pipeline;
    private final Queue<Turn> backingOff = new PriorityQueue<>(Comparator.comparingLong(turn -> turn.retryAt));

    Results(Pipeline pipeline) {
        this.pipeline = pipeline;
    }

    /** Takes results from a stream. Their token is merged before any caller sees them. */
    void answered(Connection connection, Answers answers, long now) {
        if (answers.hasToken()) {
            pipeline.tokens.learn(answers.getToken());
            pipeline.router.learn(answers, now);
        }
        boolean isProof = answers.hasToken() && answers.getLevel() == Level.LEVEL_LINEARIZABLE;
        long provenClaim = 0;
        for (var result : answers.getResultsList()) {
            var sent = connection.window.answered(result.getSequence(), now);
            if (sent == null || sent.call().isEnded) continue;
            var call = sent.call();
            connection.measured(now - call.sentAt);
            if (result.hasError()) {
                failed(sent, result, answers, connection);
                continue;
            }
            if (isProof && !call.isWrite()) provenClaim = Math.max(provenClaim, call.latestClaim);
            if (!answers.hasToken()) pipeline.tokens.markUnproven(pipeline.sender.shardPositionsOf(call));
            call.servedAt = answers.getLevelValue();
            call.accept(result);
            succeeded(call);
        }
        if (provenClaim > 0) pipeline.tokens.prove(answers.getToken(), provenClaim);
    }

    /** The connection has ended. */
    void lost(Connection connection) {
        var failure = connection.loss();
        var origin = new Origin(connection, true, false, 0);
        for (var sent : connection.window.drain()) {
            if (!sent.call().isEnded) failed(sent.call(), failure, origin);
        }
    }

    void succeeded(Call<?> call) {
        if (pipeline.near.rejectsAnswer(call)) {
            proceed(call);
            return;
        }
        pipeline.land(call);
        served(call);
        boolean isOutOfOrder =
                call.isInDoubt && call.result instanceof Result result && !call.turn.acceptSuccess(call, result);
        call.failure = isOutOfOrder ? OUT_OF_ORDER : null;
        pipeline.end(call);
        settle(call.turn);
    }

    /** The attempt has neither ended its call nor failed. */
    void proceed(Call<?> call) {
        pipeline.land(call);
        settle(call.turn);
    }

    void failed(Call<?> call, Types.Error failure, Origin origin) {
        if (Failures.hasWrongTime(failure) && call.needsIdentity() && !call.isInDoubt && call.repairs < REPAIRS_MAX) {
            call.repairs++;
            correctClock(call, failure, origin);
        } else {
            retryOrEnd(call, failure, origin);
        }
    }

    /** Continues with the open calls of a turn, once none is in flight. */
    void settle(Turn turn) {
        if (turn.inFlight > 0 || turn.open == 0) return;
        int lastInDoubt = turn.lastInDoubt();
        for (var call : turn.calls) {
            if (call.isEnded) continue;
            if (call.position < turn.lastServed || (call.position < lastInDoubt && !call.isInDoubt)) {
                call.failure = Failures.withNote(call.failure, "not retried, because a later write has overtaken it");
                pipeline.end(call);
            } else if (call.failure != null && turn.retryAt > call.lastStart()) {
                pipeline.end(call);
            }
        }
        if (turn.hasFailed) {
            turn.failures++;
        } else {
            turn.failures = 0;
            turn.failedAt = null;
        }
        turn.hasFailed = false;
        if (turn.retryAt > Clock.nowMs()) backingOff.add(turn);
        else pipeline.guard.run(() -> pipeline.sender.route(turn));
    }

    /** Retries the turns whose backoff is over. */
    void tick(long now) {
        while (!backingOff.isEmpty() && backingOff.element().retryAt <= now) {
            pipeline.sender.route(backingOff.remove());
        }
    }

    private void failed(Window.Sent sent, Result result, Answers answers, Connection connection) {
        var failure = result.getError();
        if (failure.getReason() == Reason.REASON_CONDITION_FAILED && failure.getRevision() == 0) {
            failure = failure.toBuilder().setRevision(result.getRevision()).build();
        }
        if (Failures.revealsState(failure) && !answers.hasToken()) {
            pipeline.tokens.markUnproven(pipeline.sender.shardPositionsOf(sent.call()));
        }
        boolean isForwarded = sent.frame().isForwarded;
        if (!isForwarded) pipeline.router.learn(failure, answers, sent.shard());
        failed(sent.call(), failure, new Origin(connection, isForwarded, false, answers.getStampMs()));
    }

    private void retryOrEnd(Call<?> call, Types.Error failure, Origin origin) {
        var turn = call.turn;
        pipeline.land(call);
        call.note(failure);
        if (Failures.blamesNode(failure)) pipeline.nodes.blame(origin.connection(), failure);
        if (call.hasClaim
                && failure.getReason() != Reason.REASON_BUSY
                && failure.getReason() != Reason.REASON_STOPPED) {
            call.mustBeLinearizable = true; // the claim may be false
        }
        boolean isFinal = call.fetch != null && Failures.isOfLaggingMirror(failure);
        if (!isFinal && (Failures.mayPass(failure) || repair(call, failure, origin))) {
            turn.hasFailed = true;
            turn.retryAt = Math.max(turn.retryAt, Clock.nowMs() + Failures.backoffMs(failure, turn.failures));
            if (Failures.isOfRateLimit(failure)) {
                pipeline.outages.throttle(Math.min(turn.retryAt, call.deadline) - Clock.nowMs());
            }
            // A detour around a busy leader would only add load.
            if (failure.getReason() != Reason.REASON_BUSY || origin.isForwarded()) turn.failedAt = origin.connection();
        } else {
            if (Failures.revealsState(failure) || failure.getReason() == Reason.REASON_PREVIOUS_NOT_KEPT) served(call);
            pipeline.end(call);
        }
        settle(turn);
    }

    /** Removes the cause of a final failure if that may lie in the client. Returns whether to try again. */
    private boolean repair(Call<?> call, Types.Error failure, Origin origin) {
        if (call.repairs >= REPAIRS_MAX) return false;
        call.repairs++;
        return switch (failure.getReason()) {
            case REASON_UNKNOWN_NAMESPACE, REASON_CROSS_SHARD -> !origin.isForwarded(); // the node may be behind
            case REASON_UNAUTHENTICATED -> {
                pipeline.nodes.retire(origin.connection(), failure.getMessage()); // the next one gets the newest token
                yield true;
            }
            default -> {
                call.mustBeLinearizable = call.isSessionRead() && failure.getReason() == Reason.REASON_BAD_TOKEN;
                yield call.mustBeLinearizable;
            }
        };
    }

    private void served(Call<?> call) {
        call.turn.lastServed = Math.max(call.turn.lastServed, call.position);
        pipeline.noteService(call);
    }

    /** The monotonic clock stands still while a machine sleeps, and the first estimate may be the wall clock. */
    private void correctClock(Call<?> call, Types.Error failure, Origin origin) {
        if (origin.stampMs() != 0) {
            renewIdentity(call, failure, origin, origin.stampMs());
            return;
        }
        var request = GetTimeRequest.newBuilder();
        request.getKeyBuilder().setNamespace(pipeline.namespace);
        if (!call.key.isEmpty()) request.getKeyBuilder().setKey(call.key);
        origin.connection()
                .call(
                        CacheGrpc.getGetTimeMethod(),
                        request.build(),
                        Map.of(),
                        Math.max(1, call.deadline - Clock.nowMs()),
                        time -> {
                            if (!call.isEnded) renewIdentity(call, failure, origin, time.getStampMs());
                        },
                        noTime -> {
                            if (!call.isEnded) retryOrEnd(call, failure, origin);
                        });
    }

    /**
     * A new identity is safe only if the node's own attempts had no effect. A unary TOO_LATE is always unknown,
     * because of earlier calls, but the node names the field if this call had no effect.
     */
    private void renewIdentity(Call<?> call, Types.Error failure, Origin origin, long stampMs) {
        pipeline.shards.learnTime(call.turn.shard, stampMs, Clock.nowMs());
        boolean wasOnlyLate = origin.isUnary()
                && failure.getReason() == Reason.REASON_TOO_LATE
                && !failure.getField().isEmpty();
        boolean hadNoEffect = failure.getOutcome() == OUTCOME_REFUSED || wasOnlyLate;
        if (!hadNoEffect) {
            retryOrEnd(call, failure, origin);
            return;
        }
        call.note(Failures.withOutcome(failure, OUTCOME_REFUSED));
        pipeline.session.forget(call);
        proceed(call);
    }
}
