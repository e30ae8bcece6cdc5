package holdfast.client;

import static java.lang.System.Logger.Level.DEBUG;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Answers;
import holdfast.v1.CacheOuterClass.StreamResponse;
import holdfast.v1.CacheOuterClass.Welcome;
import holdfast.v1.Types;
import holdfast.v1.Types.Reason;
import io.grpc.ManagedChannel;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.StringJoiner;
import java.util.function.Function;

/**
 * Keeps a connection to each endpoint, and to each other node of the map that it can reach. No call waits for a
 * particular one. Each attempt gets a new channel, because gRPC waits up to two minutes before it reconnects.
 */
final class Nodes implements Connection.Events {
    private static final long TOKEN_CHECK_MS = 1000;

    /** The least age of a connection that is replaced in the hope of another node. */
    private static final long REBALANCE_MS = 2000;

    /** What the connections mean for calls. */
    interface Events {
        /** @param isNewCluster it is the first, or the cluster was created again */
        void connected(Welcome welcome, boolean isNewCluster);

        void answered(Connection connection, Answers answers, long now);

        void announced(StreamResponse response);

        /** It takes no more calls. If it has ended, it also gives no more results. */
        void left(Connection connection);

        /** No node can be used, for a reason that waiting does not mend. */
        void rejected(Types.Error why);
    }

    /** The connections that take calls. */
    final List<Connection> ready = new ArrayList<>();
    /** Rises when the cluster is created again. 0: no node has answered yet. */
    volatile int generation;

    private final Credentials credentials;
    private final ByteString session;
    private final Guard guard;
    private final Events events;
    private final Addresses addresses;
    private final Map<InetSocketAddress, Link> links = new LinkedHashMap<>();
    private final List<Connection> open = new ArrayList<>();
    /** Those that have ended, but on which calls of generated stubs may still run. */
    private final List<Connection> closing = new ArrayList<>();

    private ClusterIdentity cluster;
    /** When the client has last lost a connection that took calls. */
    private long disconnectedAt;

    private long nextTokenCheck;
    private boolean isClosed;

    Nodes(List<Endpoint> endpoints, Credentials credentials, ByteString session, Guard guard, Events events) {
        this.credentials = credentials;
        this.session = session;
        this.guard = guard;
        this.events = events;
        addresses = new Addresses(endpoints, guard, () -> guard.run(this::updateLinks));
    }

    /** The ready connection to a node, or null. */
    Connection to(int node) {
        for (var connection : ready) {
            if (connection.node == node) return connection;
        }
        return null;
    }

    void setAddresses(Map<Integer, String> byNode) {
        addresses.setNodes(byNode);
    }

    /**
     * Checks the connections, and opens those that are due.
     *
     * @param timeoutMs the client's
     * @param isInUse whether there were calls lately
     */
    void tick(long now, long timeoutMs, boolean isInUse, boolean excusesSilence) {
        for (var connection : List.copyOf(open)) connection.check(now, excusesSilence);
        closing.removeIf(connection -> connection.stubCalls.closeIfUnused(now, timeoutMs));
        addresses.refresh(now);
        dialDue(now, isInUse && ready.isEmpty());
        if (isInUse && credentials.hasApiToken() && now >= nextTokenCheck) checkApiToken();
    }

    /** Replaces the connection, and lets it finish its calls. */
    void retire(Connection connection, String why) {
        if (connection.isRetired || connection.ending != null) return;
        connection.isRetired = true;
        release(connection, Failures.refused(Reason.REASON_STOPPED, why));
        events.left(connection);
    }

    /**
     * Makes calls prefer other nodes. If the only node lacks a majority, a load balancer may lead to a better one, but
     * only with a new connection.
     */
    void blame(Connection connection, Types.Error failure) {
        connection.avoid();
        if (failure.getReason() != Reason.REASON_NO_QUORUM) return;
        boolean isOnlyNode = ready.stream().allMatch(other -> other.node == connection.node);
        boolean mayBeBalanced = !addresses.isOwnAddress(connection.node, connection.link.address);
        boolean isDue = Clock.nowMs() - connection.openedAt >= REBALANCE_MS;
        if (isOnlyNode && mayBeBalanced && isDue) retire(connection, failure.getMessage());
    }

    void close() {
        isClosed = true;
        List.copyOf(open).forEach(connection -> connection.end(Failures.CLOSED));
        closing.forEach(connection -> connection.channel.shutdownNow());
    }

    /** The failure of a call whose time has passed without a node. */
    Types.Error noAnswer() {
        var text = new StringJoiner("; ", "no node answers: ", "");
        for (var endpoint : addresses.unresolvedEndpoints()) text.add(endpoint + ": the name does not resolve");
        for (var link : links.values()) {
            text.add(link + ": " + (link.problem == null ? "no answer yet" : link.problem.getMessage()));
        }
        return Failures.refused(Reason.REASON_DEADLINE, text.toString());
    }

    @Override
    public void welcomed(Connection connection, Welcome welcome) {
        var named = ClusterIdentity.of(welcome);
        var link = connection.link;
        link.noteAttempt(named);
        boolean isNewCluster = !named.equals(cluster);
        boolean isOtherCluster = cluster != null && isNewCluster;
        if (isOtherCluster && !(link.target.isGiven() && hasReplacedCluster(named))) {
            connection.end(Failures.refused(Reason.REASON_STOPPED, "it is of " + named + ", not of " + cluster));
            return;
        }
        var tooOld = Floor.refusal(link.toString(), welcome.getFeatureLevel());
        if (tooOld != null) {
            connection.end(tooOld);
            if (ready.isEmpty()) events.rejected(tooOld);
            return;
        }
        if (isOtherCluster) {
            for (var other : List.copyOf(open)) {
                if (other == connection || other.window == null) continue;
                other.end(Failures.unknown(Reason.REASON_STOPPED, "the cluster was created again"));
            }
        }
        if (isNewCluster) {
            cluster = named;
            generation++;
        }
        link.welcomed(Clock.nowMs() - connection.openedAt);
        ready.add(connection);
        Log.later(DEBUG, "The client has connected to " + link + ".");
        events.connected(welcome, isNewCluster);
    }

    @Override
    public void answered(Connection connection, Answers answers, long now) {
        events.answered(connection, answers, now);
    }

    @Override
    public void announced(StreamResponse response) {
        events.announced(response);
    }

    @Override
    public void saidGoodbye(Connection connection) {
        retire(connection, "the node or a proxy closes the connection");
    }

    @Override
    public void ended(Connection connection, Types.Error why) {
        Log.later(DEBUG, "The connection to " + connection.link + " has ended: " + why.getMessage());
        open.remove(connection);
        closing.add(connection);
        if (!connection.isRetired) release(connection, why);
        if (connection.window != null) events.left(connection);
        else if (!isClosed && connection.link.target.isGiven()) explain(connection, why);
    }

    private boolean hasReplacedCluster(ClusterIdentity other) {
        Function<InetSocketAddress, ClusterIdentity> clusterAt =
                address -> links.containsKey(address) ? links.get(address).cluster(cluster) : cluster;
        var endpoints = addresses.clusters(true, cluster, clusterAt);
        var learned = addresses.clusters(false, cluster, clusterAt);
        long silentMs = ready.isEmpty() ? Clock.nowMs() - disconnectedAt : 0;
        return other.equals(
                Following.clusterToFollow(cluster, endpoints, learned, silentMs).orElse(null));
    }

    private List<Link> givenLinks() {
        return links.values().stream().filter(link -> link.target.isGiven()).toList();
    }

    private void release(Connection connection, Types.Error why) {
        if (ready.remove(connection)) disconnectedAt = Clock.nowMs();
        connection.link.release(why, Clock.nowMs());
    }

    /** An endpoint has not welcomed the client. If that is the user's mistake, calls need not wait. */
    private void explain(Connection connection, Types.Error why) {
        if (!ready.isEmpty()) return;
        if (Failures.deniesAccess(why)) {
            // A node's refusal holds for the cluster, but a proxy speaks only for its own address.
            boolean isOfNode = why.getOutcome() == Types.Outcome.OUTCOME_REFUSED;
            boolean areAllDenied =
                    givenLinks().stream().allMatch(link -> link.problem != null && Failures.deniesAccess(link.problem));
            if (isOfNode || areAllDenied) events.rejected(why);
        } else if (generation == 0 && !connection.wasSilent) {
            diagnose(connection.link);
        }
    }

    private void diagnose(Link link) {
        link.isBusy = true;
        Threads.BACKGROUND.execute(() -> {
            var mistake = TlsDiagnosis.mistakeAt(link.address, credentials.hasTls());
            guard.run(() -> {
                link.isBusy = false;
                if (mistake.isEmpty()) return;
                link.problem = Failures.refused(Reason.REASON_INVALID, mistake.get());
                boolean haveAllFailed = givenLinks().stream().allMatch(other -> other.problem != null);
                if (generation == 0 && haveAllFailed) {
                    events.rejected(Failures.refused(
                            Reason.REASON_INVALID, "cannot connect to " + link + ": " + mistake.get()));
                }
            });
        });
    }

    private void updateLinks() {
        if (isClosed) return;
        var resolved = addresses.resolved();
        for (var link : List.copyOf(links.values())) {
            if (resolved.containsKey(link.address)) continue;
            links.remove(link.address);
            if (link.connection != null) replace(link.connection, "the address is no longer in use");
        }
        resolved.forEach((address, target) -> {
            var link = links.computeIfAbsent(address, added -> new Link(added, target));
            link.target = target;
        });
        dialDue(Clock.nowMs(), false);
    }

    private void replace(Connection connection, String why) {
        if (connection.window == null) connection.end(Failures.refused(Reason.REASON_STOPPED, why));
        else retire(connection, why);
    }

    private void dialDue(long now, boolean isUrgent) {
        for (var link : links.values()) {
            boolean isNeeded = link.target.isGiven() || to(link.target.node) == null;
            if (isNeeded && link.isDue(now, isUrgent)) dial(link);
        }
    }

    private void dial(Link link) {
        link.isBusy = true;
        var endpoint = link.target.endpoint;
        Threads.BACKGROUND.execute(() -> {
            try {
                var apiToken = credentials.apiToken();
                var channel = Channels.open(link.address, endpoint, credentials);
                guard.run(() -> connect(link, channel, apiToken));
            } catch (RuntimeException | LinkageError problem) {
                guard.run(() -> {
                    link.isBusy = false;
                    link.failed(Failures.refused(Reason.REASON_STOPPED, problem.toString()), Clock.nowMs());
                });
            }
        });
    }

    private void connect(Link link, ManagedChannel channel, String apiToken) {
        link.isBusy = false;
        if (isClosed || links.get(link.address) != link) {
            channel.shutdownNow();
            return;
        }
        link.connection = new Connection(link, channel, apiToken, guard, this);
        open.add(link.connection);
        link.connection.open(session);
    }

    /** A stream keeps the permissions of the token that opened it, so a new token needs new streams. */
    private void checkApiToken() {
        nextTokenCheck = Long.MAX_VALUE;
        Threads.BACKGROUND.execute(() -> {
            var present = credentials.apiToken();
            guard.run(() -> {
                nextTokenCheck = Clock.nowMs() + TOKEN_CHECK_MS;
                for (var connection : List.copyOf(ready)) {
                    if (!connection.apiToken.equals(present)) retire(connection, "the API token was replaced");
                }
            });
        });
    }
}
