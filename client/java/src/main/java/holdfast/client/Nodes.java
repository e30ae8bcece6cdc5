package holdfast.client;

import static holdfast.v1.Types.Outcome.OUTCOME_REFUSED;
import static holdfast.v1.Types.Reason.*;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import holdfast.v1.CacheGrpc;
import holdfast.v1.CacheGrpc.CacheBlockingStub;
import holdfast.v1.CacheOuterClass.GetTimeRequest;
import holdfast.v1.Types.Reason;
import io.grpc.*;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.UnknownHostException;
import java.util.*;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Supplier;

/**
 * One channel for each address of each endpoint. Calls go only to nodes that have answered a probe.
 *
 * <p>gRPC's round_robin keeps calling a frozen node, and grpc-java waits up to two minutes before it reconnects. So
 * names are resolved here, and a channel whose probe has failed is replaced. This object's lock guards all nodes.
 */
final class Nodes {
    private static final long REFRESH_MS = 250;
    private static final long PROBE_MS = 3000;
    private static final long AVOID_MS = 3000;
    private static final long LOOKUP_MS = 1000; // most are answered by the JVM's cache
    private static final Set<Reason> ALIVE = Set.of(REASON_UNAUTHENTICATED, REASON_PERMISSION_DENIED, REASON_BUSY);
    private static final long START = System.nanoTime();
    private static final Executor BACKGROUND = Executors.newCachedThreadPool(task -> {
        var thread = new Thread(task, "holdfast-nodes");
        thread.setDaemon(true);
        return thread;
    });

    private final Map<InetSocketAddress, Long> nextLookups = new LinkedHashMap<>();
    private final List<Node> all = new ArrayList<>();
    private final String serverName;
    private final Supplier<ChannelCredentials> credentials;
    private int turn = ThreadLocalRandom.current().nextInt();
    private long nextRefresh;
    volatile boolean isClosed;

    Nodes(List<InetSocketAddress> endpoints, String serverName, Supplier<ChannelCredentials> credentials) {
        endpoints.forEach(endpoint -> nextLookups.put(endpoint, 0L));
        this.serverName = serverName;
        this.credentials = credentials;
        // Loading gRPC's classes can take longer than the timeout of the first call.
        Grpc.newChannelBuilder("unused", credentials.get()).build().shutdown();
    }

    static long nowMs() {
        return (System.nanoTime() - START) / 1_000_000;
    }

    final class Node {
        private final InetSocketAddress endpoint;
        private final InetAddress address;
        private boolean isProbing;
        private String problem = "no answer yet";
        private long avoidedUntil;
        volatile ManagedChannel channel;

        private Node(InetSocketAddress endpoint, InetAddress address) {
            this.endpoint = endpoint;
            this.address = address;
            probe();
        }

        CacheBlockingStub stub(long ms) {
            return CacheGrpc.newBlockingStub(channel).withDeadlineAfter(ms, MILLISECONDS);
        }

        private boolean isUsable() {
            return !isProbing && problem == null && channel.getState(false) == ConnectivityState.READY;
        }

        private void probe() {
            if (isProbing) return;
            if (problem != null) reopen();
            isProbing = true;
            BACKGROUND.execute(() -> {
                String found = null;
                try {
                    stub(PROBE_MS).getTime(GetTimeRequest.getDefaultInstance());
                } catch (StatusRuntimeException status) {
                    var details = HoldfastException.of(status).details();
                    if (!ALIVE.contains(details.getReason())) found = details.getMessage();
                }
                synchronized (Nodes.this) {
                    problem = found;
                    isProbing = false;
                }
            });
        }

        private void reopen() {
            if (channel != null) channel.shutdown();
            channel = Grpc.newChannelBuilderForAddress(address.getHostAddress(), endpoint.getPort(), credentials.get())
                    .overrideAuthority(
                            (serverName == null ? endpoint.getHostString() : serverName) + ":" + endpoint.getPort())
                    .proxyDetector(target -> null) // https.proxyHost is meant for the web
                    .disableRetry()
                    .disableServiceConfigLookUp()
                    .keepAliveTime(10, SECONDS)
                    .keepAliveTimeout(5, SECONDS)
                    .keepAliveWithoutCalls(true)
                    .maxInboundMessageSize(16 << 20)
                    .build();
        }
    }

    /** Throws if no node is usable now. */
    synchronized Node pick() {
        if (isClosed) throw new HoldfastException(REASON_STOPPED, OUTCOME_REFUSED, "the client is closed");
        long now = nowMs();
        if (now >= nextRefresh) refresh(now);
        Node avoided = null;
        for (int left = all.size(); left > 0; left--) {
            var node = all.get(Math.floorMod(turn++, all.size()));
            if (!node.isUsable()) continue;
            if (node.avoidedUntil <= now) return node;
            if (avoided == null || node.avoidedUntil < avoided.avoidedUntil) avoided = node;
        }
        if (avoided != null) return avoided;
        var text = new StringJoiner("; ", "no node answers: ", "")
                .setEmptyValue("no name resolves: " + nextLookups.keySet());
        for (var node : all) text.add(node.channel.authority() + ": " + Objects.toString(node.problem, "no answer"));
        throw new HoldfastException(REASON_DEADLINE, OUTCOME_REFUSED, text.toString());
    }

    synchronized void failed(Node node, Reason reason) {
        if (reason != REASON_BUSY) node.avoidedUntil = nowMs() + AVOID_MS;
        // The node may have waited for a frozen one, to which the next attempt must not go.
        if (reason == REASON_DEADLINE) all.stream().filter(Node::isUsable).forEach(Node::probe);
    }

    synchronized void close() {
        isClosed = true;
        all.forEach(node -> node.channel.shutdownNow());
    }

    private void refresh(long now) {
        nextRefresh = now + REFRESH_MS;
        all.stream().filter(node -> !node.isUsable()).forEach(Node::probe);
        for (var lookup : nextLookups.entrySet()) {
            if (now < lookup.getValue()) continue;
            lookup.setValue(Long.MAX_VALUE);
            var endpoint = lookup.getKey();
            BACKGROUND.execute(() -> {
                try {
                    resolved(endpoint, InetAddress.getAllByName(endpoint.getHostString()));
                } catch (UnknownHostException unknown) {
                    resolved(endpoint);
                }
            });
        }
    }

    private synchronized void resolved(InetSocketAddress endpoint, InetAddress... found) {
        nextLookups.put(endpoint, nowMs() + LOOKUP_MS);
        if (isClosed || found.length == 0) return; // known addresses outlast a failure of DNS
        var added = new HashSet<>(List.of(found));
        for (var node : List.copyOf(all)) {
            if (!node.endpoint.equals(endpoint) || added.remove(node.address)) continue;
            all.remove(node);
            node.channel.shutdown();
        }
        added.forEach(address -> all.add(new Node(endpoint, address)));
    }
}
