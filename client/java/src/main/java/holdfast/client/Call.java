package holdfast.client;

import static holdfast.v1.Types.Outcome.OUTCOME_REFUSED;
import static holdfast.v1.Types.Outcome.OUTCOME_UNKNOWN;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Get;
import holdfast.v1.Types;
import holdfast.v1.Types.Level;
import holdfast.v1.Types.Units;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;

/**
 * One call of a user, over all its attempts. From its submission to its delivery, only tasks of the {@link Guard}
 * change it.
 *
 * @param <T> its result
 */
abstract class Call<T> {
    /** A first attempt needs this time, or a tenth of the timeout if that is less. */
    private static final long FIRST_ATTEMPT_MS = 500;

    /**
     * Which consecutive writes of a key may share a frame. A shard records no failed write. So if a write could make a
     * failed one before it succeed, a retry of the frame would apply them in the wrong order.
     */
    enum Run {
        NONE,
        PUTS_WITHOUT_CONDITION,
        INCREMENTS_WITHOUT_BOUNDS
    }

    /** Decides its shard. Empty: it has no single key. */
    final ByteString key;

    /** Tells a future that the call has ended. Null: its caller blocks. */
    Runnable onEnd;

    /** 0 before its submission: the client's. */
    long timeoutMs;

    /** It neither waits for the other calls of its key, nor holds them up. */
    boolean skipsOrder;
    /** Its caller stops waiting when {@link Outages} finds its shard down. */
    boolean usesBreaker;
    /** Null for the client's own calls. */
    Observation observation;
    /** Null unless it is a read that has missed the near cache. */
    NearCache.Fetch fetch;

    Outages.Breaker breaker;
    Backpressure backpressure;
    long deadline;
    Turn turn;
    /** The position among the calls of its turn. */
    int position;

    /** An attempt was sent, and has no result yet. */
    boolean isInFlight;
    /** An attempt may have taken effect. */
    boolean isInDoubt;

    boolean isEnded;
    long sentAt;
    /** When the first attempt that is in doubt was sent. */
    long doubtSince;
    /** {@link Nodes#generation} at the latest attempt. */
    int generation;
    /** Of a later page: the generation of the earlier ones. 0: it may go to any cluster. */
    int boundGeneration;

    /** With {@link #notAfterMs}, the identity of a write, which all its attempts share. 0: it has none yet. */
    long sequence;

    long notAfterMs;
    /** How often the client has removed the cause of a final failure, such as a wrong clock, and tried again. */
    int repairs;

    /** Of a read: {@link SessionTokens#latestClaim} when it was sent. */
    long latestClaim;
    /** Of a SESSION read: its latest attempt depended on an imported token. */
    boolean hasClaim;
    /** Of a SESSION read that no token can serve, and of a fetch for the near cache. */
    boolean mustBeLinearizable;

    /** The number of the level at which it was answered. */
    int servedAt;

    T result;
    /** The most telling failure so far. After the end, null means success. */
    Types.Error failure;

    private final Thread caller = Thread.currentThread();
    private volatile boolean isDelivered;
    private ByteString place;
    private Units placedBy;

    Call(ByteString key) {
        this.key = key;
    }

    /** The name of its operation in spans and metrics. */
    abstract String name();

    /** How fresh it must be. Null: it is a write. */
    abstract Get freshness();

    /** Whether it needs a sequence and a time limit of the session. */
    boolean needsIdentity() {
        return isWrite();
    }

    /** The keys at which it waits for earlier calls. */
    List<ByteString> keys() {
        return List.of(key);
    }

    Run run() {
        return Run.NONE;
    }

    /** About how many bytes it takes in a frame. */
    int size() {
        return key.size();
    }

    /** Why it must not be sent, or null. */
    Types.Error problem() {
        return null;
    }

    /** Drops its request, because a queue or a frame may still refer to the call after its end. */
    void release() {}

    /** Whether other calls wait for it, so that it skips the limits on waiting and unary calls. */
    boolean isUrgent() {
        return false;
    }

    /** Releases its caller during an outage. Returns false if that needs the end of the call. */
    boolean continueWithoutCaller() {
        return false;
    }

    final boolean isOrdered() {
        return !skipsOrder && !mayBeStale();
    }

    final Map<String, String> traceHeaders() {
        return observation == null ? Map.of() : observation.headers;
    }

    final boolean isWrite() {
        return freshness() == null;
    }

    /** Whether its caller continues before it has ended. Only then can a program tell the order of calls. */
    final boolean isAsync() {
        return onEnd != null;
    }

    final boolean isSessionRead() {
        return !isWrite() && freshness().getLevel() == Level.LEVEL_SESSION;
    }

    /** Whether it is a read that need not see the client's own writes. */
    final boolean mayBeStale() {
        if (isWrite()) return false;
        return freshness().getLevel() == Level.LEVEL_BOUNDED || freshness().getLevel() == Level.LEVEL_ANY;
    }

    /** An attempt that starts later would only turn a refusal into an unknown outcome. */
    final long lastStart() {
        return isInDoubt ? deadline : deadline - Math.min(FIRST_ATTEMPT_MS, timeoutMs / 10);
    }

    final ByteString place(Units units) {
        if (place == null || placedBy != units) {
            place = Places.of(key, units);
            placedBy = units;
        }
        return place;
    }

    /** Records that an attempt, or the wait for one, has failed. */
    final void note(Types.Error latest) {
        if (latest.getOutcome() != OUTCOME_REFUSED) doubt();
        failure = Failures.moreTelling(failure, latest);
    }

    /** The attempt that was sent last may take effect. */
    final void doubt() {
        if (isInDoubt || !isWrite()) return;
        isInDoubt = true;
        doubtSince = sentAt;
    }

    /** The failure of an ended call, with an outcome that covers all attempts. */
    final Types.Error finalFailure() {
        return Failures.withOutcome(failure, isInDoubt ? OUTCOME_UNKNOWN : OUTCOME_REFUSED);
    }

    /** Hands the ended call back to its caller. */
    final void deliver() {
        isDelivered = true;
        if (isAsync()) onEnd.run();
        else if (caller != Thread.currentThread()) LockSupport.unpark(caller);
    }

    final boolean isDelivered() {
        return isDelivered;
    }
}
