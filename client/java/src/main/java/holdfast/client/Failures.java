package holdfast.client;

import static holdfast.v1.Types.Outcome.OUTCOME_REFUSED;
import static holdfast.v1.Types.Outcome.OUTCOME_UNKNOWN;

import holdfast.v1.Types;
import holdfast.v1.Types.Outcome;
import holdfast.v1.Types.Reason;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.protobuf.ProtoUtils;
import java.util.concurrent.ThreadLocalRandom;

/** Makes and classifies the failures of attempts. They become exceptions only when they reach a caller. */
final class Failures {
    /** The trailer in which a node explains a status. */
    static final Metadata.Key<Types.Error> DETAILS =
            Metadata.Key.of("holdfast-error-bin", ProtoUtils.metadataMarshaller(Types.Error.getDefaultInstance()));

    static final Types.Error CLOSED = refused(Reason.REASON_STOPPED, "the client is closed");
    static final Types.Error CANCELLED = refused(Reason.REASON_STOPPED, "the call is cancelled");

    /** The field of a failure with the status UNIMPLEMENTED. */
    private static final String METHOD = "method";

    private static final long BACKOFF_MS_MIN = 10;
    private static final long BACKOFF_MS_MAX = 100; // much shorter than an election

    /** How much a failure that may pass tells the caller, in rising order. */
    private enum Insight {
        NO_ANSWER,
        SYMPTOM,
        CAUSE
    }

    private Failures() {}

    static Types.Error refused(Reason reason, String message) {
        return of(reason, OUTCOME_REFUSED, message);
    }

    static Types.Error unknown(Reason reason, String message) {
        return of(reason, OUTCOME_UNKNOWN, message);
    }

    static Types.Error invalid(String field, String message) {
        return refused(Reason.REASON_INVALID, message).toBuilder()
                .setField(field)
                .build();
    }

    /** The failure of a call that the cluster's release cannot serve. */
    static Types.Error unimplemented(String message) {
        return invalid(METHOD, message);
    }

    /** The failure of a gRPC call. Unless a node has explained it, the request may have been served. */
    static Types.Error of(Status status, Metadata trailers) {
        var failure = explain(status, trailers);
        if (status.getCode() != Status.Code.UNIMPLEMENTED) return failure;
        return failure.toBuilder().setField(METHOD).build();
    }

    private static Types.Error explain(Status status, Metadata trailers) {
        if (trailers.containsKey(DETAILS)) return trailers.get(DETAILS);
        var text = new StringBuilder(status.getCode().name());
        if (status.getDescription() != null) text.append(": ").append(status.getDescription());
        for (var cause = status.getCause(); cause != null; cause = cause.getCause()) {
            text.append(": ").append(cause);
        }
        String denied = "a proxy denies access (" + text + "): check its rules and your credentials";
        return switch (status.getCode()) {
            case DEADLINE_EXCEEDED -> unknown(Reason.REASON_DEADLINE, text.toString());
            case UNAUTHENTICATED -> unknown(Reason.REASON_UNAUTHENTICATED, denied);
            case PERMISSION_DENIED -> unknown(Reason.REASON_PERMISSION_DENIED, denied);
            default -> unknown(Reason.REASON_STOPPED, text.toString());
        };
    }

    private static Types.Error of(Reason reason, Outcome outcome, String message) {
        return Types.Error.newBuilder()
                .setReason(reason)
                .setOutcome(outcome)
                .setMessage(message)
                .build();
    }

    static Types.Error withOutcome(Types.Error failure, Outcome outcome) {
        if (failure.getOutcome() == outcome) return failure;
        return failure.toBuilder().setOutcome(outcome).build();
    }

    static Types.Error withNote(Types.Error failure, String note) {
        return failure.toBuilder()
                .setMessage(failure.getMessage() + " (" + note + ")")
                .build();
    }

    /** Whether this is about the state of the cluster, so that the same call may succeed later. */
    static boolean mayPass(Types.Error failure) {
        return switch (failure.getReason()) {
            case REASON_NOT_LEADER, REASON_WRONG_SHARD, REASON_LEADERSHIP_LOST, REASON_NO_QUORUM -> true;
            case REASON_LAGGING, REASON_DISK_FULL, REASON_DEADLINE, REASON_STOPPED -> true;
            case REASON_BUSY -> !"cached".equals(failure.getField()); // that value would be just as old later
            default -> false;
        };
    }

    static boolean isUnimplemented(Types.Error failure) {
        return METHOD.equals(failure.getField());
    }

    static boolean isOfRateLimit(Types.Error failure) {
        return failure.getReason() == Reason.REASON_BUSY && failure.getField().startsWith("limits.");
    }

    static boolean isOfLaggingMirror(Types.Error failure) {
        return failure.getReason() == Reason.REASON_LAGGING && "mirror".equals(failure.getField());
    }

    /** Whether a cache should go on without the cluster. */
    static boolean isOutage(Types.Error failure) {
        return mayPass(failure) && !isOfRateLimit(failure);
    }

    static boolean deniesAccess(Types.Error failure) {
        return failure.getReason() == Reason.REASON_UNAUTHENTICATED
                || failure.getReason() == Reason.REASON_PERMISSION_DENIED;
    }

    /** Whether the node may be cut off or ill, so that other calls should prefer another one. */
    static boolean blamesNode(Types.Error failure) {
        return switch (failure.getReason()) {
            case REASON_LEADERSHIP_LOST, REASON_NO_QUORUM, REASON_DISK_FULL, REASON_DEADLINE, REASON_STOPPED -> true;
            default -> false;
        };
    }

    /** Whether the write was compared with the key's state, which the caller has then learned of. */
    static boolean revealsState(Types.Error failure) {
        return failure.getReason() == Reason.REASON_CONDITION_FAILED || failure.getReason() == Reason.REASON_WRONG_TYPE;
    }

    /** Whether the write's {@code not_after_ms} has passed, or is too far ahead. */
    static boolean hasWrongTime(Types.Error failure) {
        return failure.getReason() == Reason.REASON_TOO_LATE
                || failure.getField().endsWith("not_after_ms");
    }

    /** Which of two failures of a call to report. Of two equals it is the later one. */
    static Types.Error moreTelling(Types.Error earlier, Types.Error later) {
        if (earlier == null || !mayPass(earlier) || !mayPass(later)) return later;
        return insight(earlier).compareTo(insight(later)) > 0 ? earlier : later;
    }

    private static Insight insight(Types.Error failure) {
        return switch (failure.getReason()) {
            case REASON_NO_QUORUM, REASON_DISK_FULL, REASON_BUSY, REASON_LAGGING -> Insight.CAUSE;
            case REASON_NOT_LEADER, REASON_LEADERSHIP_LOST -> Insight.SYMPTOM;
            default -> failure.getOutcome() == OUTCOME_UNKNOWN ? Insight.SYMPTOM : Insight.NO_ANSWER;
        };
    }

    /** The pause before the next attempt. The first retry starts immediately, unless the node is busy. */
    static long backoffMs(Types.Error failure, int earlierFailures) {
        if (earlierFailures == 0 && failure.getReason() != Reason.REASON_BUSY) return 0;
        double jitter = ThreadLocalRandom.current().nextDouble(0.5);
        long fullMs = Math.min(BACKOFF_MS_MAX, BACKOFF_MS_MIN << Math.min(earlierFailures, 10));
        return (long) Math.max(fullMs * (0.5 + jitter), failure.getRetryAfterMs() * (1 + jitter));
    }
}
