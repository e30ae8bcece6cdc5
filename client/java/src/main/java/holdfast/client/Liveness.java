package holdfast.client;

/**
 * Decides when a silent node is pinged, and when it is given up. A node that answers pings is kept, however long its
 * results take. This class reads no clock.
 */
final class Liveness {
    private static final long PING_AFTER_MS = 200;
    private static final long PROBE_AFTER_MS = 1000;
    private static final long PONG_MS_MIN = 500;
    private static final long KEEPALIVE_AFTER_MS = 10_000;
    private static final long KEEPALIVE_PONG_MS = 5000;
    private static final int PONG_ROUND_TRIPS = 4;

    /** A node's HTTP/2 window: a stream carries no more in a round trip. */
    private static final int ROUND_TRIP_BYTES = 256 << 10;

    enum Action {
        NONE,
        PING,
        GIVE_UP
    }

    /** What the client expects of the node. */
    enum Expectation {
        NOTHING,
        /** Watches or stubs depend on it, although it may have nothing to send. */
        PRESENCE,
        RESULTS
    }

    private final int earlierLosses;
    private long roundTripMs;
    private long silentSince;
    private long heardAt;
    private boolean isPinged;
    private long pingedAt;

    /** @param earlierLosses each doubles the wait, so that a busy node or a slow transfer is not given up forever */
    Liveness(long now, long roundTripMs, int earlierLosses) {
        silentSince = now;
        heardAt = now;
        this.roundTripMs = roundTripMs;
        this.earlierLosses = earlierLosses;
    }

    /** A message has arrived. */
    void heard(long now, boolean isPong) {
        if (isPong && isPinged) measured(now - pingedAt);
        silentSince = now;
        heardAt = now;
        isPinged = false;
    }

    /** Something was answered after this time, so a round trip takes no longer. */
    void measured(long elapsedMs) {
        roundTripMs = Math.min(roundTripMs, elapsedMs);
    }

    long roundTripMs() {
        return roundTripMs;
    }

    /** This process has not run for a while, so it may not have read what the node has sent. */
    void excuse(long now) {
        silentSince = now;
    }

    /** @param uploadBytes what may still be on its way to the node, so that a ping waits behind it */
    Action check(long now, Expectation expectation, int uploadBytes) {
        if (isPinged) {
            long waitedMs = now - Math.max(pingedAt, silentSince);
            long leastMs = expectation == Expectation.NOTHING ? KEEPALIVE_PONG_MS : 0;
            return waitedMs > Math.max(leastMs, patienceMs(uploadBytes)) ? Action.GIVE_UP : Action.NONE;
        }
        if (expectation == Expectation.NOTHING) silentSince = now;
        long limitMs = expectation == Expectation.RESULTS ? PING_AFTER_MS : PROBE_AFTER_MS;
        if (now - silentSince < limitMs && now - heardAt < KEEPALIVE_AFTER_MS) return Action.NONE;
        isPinged = true;
        pingedAt = now;
        return Action.PING;
    }

    private long patienceMs(int uploadBytes) {
        int roundTrips = PONG_ROUND_TRIPS + uploadBytes / ROUND_TRIP_BYTES;
        long usualMs = Math.max(PONG_MS_MIN, roundTrips * roundTripMs);
        return usualMs << Math.min(earlierLosses, 10);
    }
}
