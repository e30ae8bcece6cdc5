package holdfast.client;

import holdfast.v1.Types;
import java.net.InetSocketAddress;
import java.util.concurrent.ThreadLocalRandom;

/** One address over all its connections: why it fails, and when to connect again. */
final class Link {
    private static final long RETRY_MS_MIN = 50;
    private static final long RETRY_MS_MAX = 5000;
    /** While calls wait for any node. */
    private static final long URGENT_RETRY_MS = 250;

    private static final long CONNECT_MS_MIN = 2000;
    /** Enough for TLS over a satellite. */
    private static final long FIRST_CONNECT_MS = 5000;

    private static final long CONNECT_MS_MAX = 16_000;
    /** A connection that has lasted so long ends a row of failures. */
    private static final long STABLE_MS = 10_000;

    final InetSocketAddress address;
    Addresses.Target target;
    /** The one that connects or takes calls. Null: there is none. */
    Connection connection;
    /** A background thread opens its channel, or finds out why it has failed. */
    boolean isBusy;
    /** Why the last connection has ended. Null: none has, or another one is welcome. */
    Types.Error problem;
    /** How many connections in a row were given up because they were silent. */
    int silences;

    private boolean wasTried;
    /** By the latest attempt to connect. Null: that has failed. */
    private ClusterIdentity found;

    private int failures;
    private long failedAt;
    private long retryAt;
    private long connectMs = FIRST_CONNECT_MS;

    Link(InetSocketAddress address, Addresses.Target target) {
        this.address = address;
        this.target = target;
    }

    long connectTimeoutMs() {
        return connectMs;
    }

    boolean isDue(long now, boolean isUrgent) {
        if (connection != null || isBusy) return false;
        return now >= retryAt || (isUrgent && now >= failedAt + URGENT_RETRY_MS);
    }

    /** An attempt to connect has found this cluster. Null: it has failed. */
    void noteAttempt(ClusterIdentity cluster) {
        wasTried = true;
        found = cluster;
    }

    /** The cluster at this address, or null. Until the first attempt has ended, that is the client's own. */
    ClusterIdentity cluster(ClusterIdentity own) {
        return wasTried ? found : own;
    }

    void welcomed(long tookMs) {
        problem = null;
        connectMs = Math.clamp(3 * tookMs, CONNECT_MS_MIN, CONNECT_MS_MAX);
    }

    /** Its connection takes no more calls. */
    void release(Types.Error why, long now) {
        boolean wasWelcome = connection.window != null;
        if (wasWelcome && now - connection.openedAt > STABLE_MS + (1000L << Math.min(silences, 10))) {
            failures = 0;
            silences = 0;
        }
        if (!wasWelcome) noteAttempt(null);
        if (connection.wasSilent && wasWelcome) silences++;
        if (connection.wasSilent && !wasWelcome) connectMs = Math.min(CONNECT_MS_MAX, 2 * connectMs);
        connection = null;
        failed(why, now);
    }

    void failed(Types.Error why, long now) {
        long pauseMs = failures == 0 ? 0 : Math.min(RETRY_MS_MAX, RETRY_MS_MIN << Math.min(failures, 10));
        problem = why;
        failures++;
        failedAt = now;
        retryAt = now + (long) (pauseMs * ThreadLocalRandom.current().nextDouble(0.5, 1));
    }

    @Override
    public String toString() {
        return target.endpoint.toString();
    }
}
