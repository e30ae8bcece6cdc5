package holdfast.client;

import static holdfast.v1.Types.Outcome.OUTCOME_UNKNOWN;
import static holdfast.v1.Types.Reason.*;

import holdfast.v1.Types;
import holdfast.v1.Types.Outcome;
import holdfast.v1.Types.Reason;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.protobuf.ProtoUtils;
import java.util.Objects;

/** A call has failed. types.proto explains reasons and outcomes. */
public final class HoldfastException extends RuntimeException {
    private static final long serialVersionUID = 1;
    private static final Metadata.Key<Types.Error> DETAILS =
            Metadata.Key.of("holdfast-error-bin", ProtoUtils.metadataMarshaller(Types.Error.getDefaultInstance()));
    private final Types.Error details;

    HoldfastException(Types.Error details) {
        super(details.getReason() + ", " + details.getOutcome() + ": " + details.getMessage());
        this.details = details;
    }

    HoldfastException(Reason reason, Outcome outcome, String text) {
        this(Types.Error.newBuilder()
                .setReason(reason)
                .setOutcome(outcome)
                .setMessage(text)
                .build());
    }

    static HoldfastException of(Exception failure) {
        if (failure instanceof HoldfastException known) return known;
        var trailers = Status.trailersFromThrowable(failure);
        if (trailers != null && trailers.containsKey(DETAILS)) return new HoldfastException(trailers.get(DETAILS));
        boolean isLate = Status.fromThrowable(failure).getCode() == Status.Code.DEADLINE_EXCEEDED;
        var text = Objects.requireNonNullElse(failure.getMessage(), failure.toString());
        for (var cause = failure.getCause(); cause != null; cause = cause.getCause()) text += ": " + cause;
        return new HoldfastException(isLate ? REASON_DEADLINE : REASON_STOPPED, OUTCOME_UNKNOWN, text);
    }

    public Reason reason() {
        return details.getReason();
    }

    /** Covers all attempts. REFUSED: none has an effect. UNKNOWN: one may have. */
    public Outcome outcome() {
        return details.getOutcome();
    }

    /** Also has the invalid field, the time to wait, and the revision that has failed a condition. */
    public Types.Error details() {
        return details;
    }

    HoldfastException under(Outcome outcome) {
        return new HoldfastException(details.toBuilder().setOutcome(outcome).build());
    }

    boolean mayPass() {
        return switch (reason()) {
            case REASON_NOT_LEADER, REASON_WRONG_SHARD, REASON_LEADERSHIP_LOST, REASON_NO_QUORUM -> true;
            case REASON_BUSY, REASON_LAGGING, REASON_DISK_FULL, REASON_DEADLINE, REASON_STOPPED -> true;
            default -> false;
        };
    }
}
