package holdfast.client;

import static holdfast.v1.Types.Reason.REASON_BUSY;

import holdfast.v1.Types;

/** Refuses a call immediately if it would wait too long, so that an overload costs little memory and no throughput. */
final class Backpressure {
    static final int ALWAYS_ADMITTED = 4096;
    static final int WAITING_MAX = 250_000;
    /** Only while so many wait does the rate of results show what the cluster can do. */
    private static final int BACKLOG = 512;

    private static final int CALL_BYTES = 768; // its objects, besides the request
    private static final long RECENT_MS = 1000;
    private static final Types.Error TOO_SLOW =
            Failures.refused(REASON_BUSY, "the client has more calls than the cluster can serve in time: make fewer");
    private static final Types.Error TOO_MANY =
            Failures.refused(REASON_BUSY, "the client's queue is full: wait for earlier calls to end");

    private final long bytesMax;
    private long bytes;
    private int open;
    private int inFlight;

    private volatile boolean isOverloaded;
    private long servedSinceTick;
    private long tickedAt;
    private double served;
    private double observedMs;

    /** @param bytesMax the memory that open calls may take */
    Backpressure(long bytesMax) {
        this.bytesMax = bytesMax;
    }

    /** Why the call is refused, or null. */
    Types.Error refusal(Call<?> call) {
        int waiting = open - inFlight;
        // The threads of blocking callers bound their memory.
        if (waiting >= WAITING_MAX || (call.isAsync() && bytes + memoryOf(call) > bytesMax)) return TOO_MANY;
        // The first moments of a burst say little: the JVM compiles, and frames grow.
        boolean knowsRate = observedMs >= call.timeoutMs / 20.0;
        if (waiting < ALWAYS_ADMITTED || !knowsRate || call.isUrgent()) return null;
        if (waiting * observedMs <= served * call.timeoutMs / 2) return null;
        isOverloaded = true;
        return TOO_SLOW;
    }

    /**
     * Repeats a refusal for the cluster's rate until the next tick, or is null. It needs no lock, so a flood of refusals
     * does not hold up the calls that are being served.
     */
    Types.Error standingRefusal() {
        return isOverloaded ? TOO_SLOW : null;
    }

    void opened(Call<?> call) {
        open++;
        bytes += memoryOf(call);
    }

    void sent() {
        inFlight++;
    }

    /** An attempt is no longer in flight. */
    void landed() {
        inFlight--;
    }

    /** A node has given a call its final answer. */
    void served() {
        servedSinceTick++;
    }

    void ended(Call<?> call) {
        open--;
        bytes -= memoryOf(call);
    }

    /** Measures the recent rate. */
    void tick(long now, long timeoutMs) {
        long elapsedMs = now - tickedAt;
        if (open - inFlight >= BACKLOG) {
            served += servedSinceTick;
            observedMs += Math.min(elapsedMs, RECENT_MS / 10); // a pause of this process is not the cluster's fault
            if (observedMs > Math.max(RECENT_MS, timeoutMs / 8)) forget(0.5);
        } else {
            forget(Math.min(1, (double) elapsedMs / RECENT_MS));
        }
        servedSinceTick = 0;
        isOverloaded = false;
        tickedAt = now;
    }

    private static int memoryOf(Call<?> call) {
        return CALL_BYTES + call.size();
    }

    private void forget(double share) {
        served *= 1 - share;
        observedMs *= 1 - share;
    }
}
