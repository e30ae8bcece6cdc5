package holdfast.client;

import holdfast.v1.CacheOuterClass.Result;
import java.util.ArrayList;
import java.util.List;

/**
 * Calls that are routed, sent and retried together: one call, or a run of asynchronous writes of one key. They
 * travel in one frame, so the node applies them in order.
 */
final class Turn {
    private record Success(int position, long revision) {}

    final List<Call<?>> calls = new ArrayList<>(1);
    /** The turns that wait for this one. */
    final List<Turn> followers = new ArrayList<>(0);
    /** How many turns this one waits for. */
    int blockers;

    /** How many of its calls have not ended. */
    int open;

    int inFlight;
    int size;
    /** Once it was sent, no further write joins it. */
    boolean isSealed;
    /** The position of the last write that a node has applied, or has compared with the key. -1: none. */
    int lastServed = -1;

    /** The writes that have succeeded after they were in doubt. */
    private final List<Success> successes = new ArrayList<>(0);

    Shard shard;
    /** How many rounds of attempts have failed in a row. */
    int failures;
    /** Whether an attempt of the present round has failed, and is to be retried. */
    boolean hasFailed;
    /** The connection that has failed the last round. Null: the turn may go to its leader. */
    Connection failedAt;
    /** The end of its backoff. */
    long retryAt;

    void add(Call<?> call) {
        call.turn = this;
        call.position = calls.size();
        calls.add(call);
        open++;
        size += call.size();
    }

    /** Whether the write may share a frame with those of this turn. */
    boolean accepts(Call<?> call) {
        if (isSealed
                || call.run() == Call.Run.NONE
                || call.run() != calls.get(0).run()) return false;
        return calls.size() < Outbox.FRAME_OPERATIONS && size + call.size() <= Outbox.FRAME_BYTES;
    }

    /**
     * Whether the revision of a write agrees with its position. It does not if the write has failed alone, as in a full
     * namespace, and that answer was lost: the retry has then applied it behind later ones. If it agrees, it is
     * recorded.
     */
    boolean acceptSuccess(Call<?> call, Result result) {
        for (var other : successes) {
            boolean wasMadeEarlier = other.position() < call.position;
            boolean wasAppliedEarlier = other.revision() < result.getRevision();
            if (wasMadeEarlier != wasAppliedEarlier) return false;
        }
        successes.add(new Success(call.position, result.getRevision()));
        return true;
    }

    /** The position of the last open write that may have taken effect. -1: none. */
    int lastInDoubt() {
        int last = -1;
        for (var call : calls) {
            if (call.isInDoubt && !call.isEnded) last = call.position;
        }
        return last;
    }

    /** Null: all have ended. */
    Call<?> firstOpen() {
        for (var call : calls) {
            if (!call.isEnded) return call;
        }
        return null;
    }
}
