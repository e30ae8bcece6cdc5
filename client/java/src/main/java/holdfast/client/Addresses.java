package holdfast.client;

import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.UnknownHostException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Function;

/** Resolves the endpoints and the names in the shard map, again and again. gRPC would use only one address of a name. */
final class Addresses {
    private static final long LOOKUP_MS = 1000; // most are answered by the JVM's cache

    /** A name to resolve. */
    static final class Target {
        final Endpoint endpoint;
        /** The node that the map has at this address. 0: the user has given it. */
        final int node;

        private List<InetSocketAddress> addresses = List.of();
        private long nextLookup;
        private boolean wasLookedUp;

        Target(Endpoint endpoint, int node) {
            this.endpoint = endpoint;
            this.node = node;
        }

        boolean isGiven() {
            return node == 0;
        }
    }

    private final Guard guard;
    private final Runnable onChange;
    private final List<Target> given;
    private Map<Integer, Target> fromMap = Map.of();

    Addresses(List<Endpoint> endpoints, Guard guard, Runnable onChange) {
        given = endpoints.stream().map(endpoint -> new Target(endpoint, 0)).toList();
        this.guard = guard;
        this.onChange = onChange;
    }

    /** Replaces the addresses from the shard map. */
    void setNodes(Map<Integer, String> addresses) {
        var targets = new HashMap<Integer, Target>();
        addresses.forEach((node, address) -> Endpoint.parse(address).ifPresent(endpoint -> {
            var known = fromMap.get(node);
            targets.put(node, known != null && known.endpoint.equals(endpoint) ? known : new Target(endpoint, node));
        }));
        if (targets.equals(fromMap)) return;
        fromMap = targets;
        onChange.run();
    }

    /** All known addresses. One that the user has given counts as that, even if the map has it. */
    Map<InetSocketAddress, Target> resolved() {
        var found = new LinkedHashMap<InetSocketAddress, Target>();
        for (var target : targets()) {
            for (var address : target.addresses) found.putIfAbsent(address, target);
        }
        return found;
    }

    /** Whether the map has the node at this address, so that no load balancer stands between. */
    boolean isOwnAddress(int node, InetSocketAddress address) {
        var target = fromMap.get(node);
        return target != null && target.addresses.contains(address);
    }

    /**
     * For each endpoint, or for each address of the map, the cluster for which it counts. Null: none.
     *
     * @param own counts until a name has been looked up
     */
    List<ClusterIdentity> clusters(
            boolean ofEndpoints, ClusterIdentity own, Function<InetSocketAddress, ClusterIdentity> clusterAt) {
        return (ofEndpoints ? given : fromMap.values())
                .stream()
                        .map(target -> target.wasLookedUp
                                ? Following.clusterOfName(
                                        own,
                                        target.addresses.stream().map(clusterAt).toList())
                                : own)
                        .toList();
    }

    List<Endpoint> unresolvedEndpoints() {
        return given.stream()
                .filter(target -> target.addresses.isEmpty())
                .map(target -> target.endpoint)
                .toList();
    }

    /** Starts the lookups that are due. */
    void refresh(long now) {
        for (var target : targets()) {
            if (now < target.nextLookup) continue;
            target.nextLookup = Long.MAX_VALUE;
            Threads.BACKGROUND.execute(() -> {
                var found = lookUp(target.endpoint);
                guard.run(() -> update(target, found));
            });
        }
    }

    private List<Target> targets() {
        var all = new ArrayList<>(given);
        all.addAll(fromMap.values());
        return all;
    }

    private void update(Target target, List<InetSocketAddress> found) {
        target.nextLookup = Clock.nowMs() + LOOKUP_MS;
        target.wasLookedUp = true;
        if (found.isEmpty() || found.equals(target.addresses)) return; // known addresses outlast a failure of DNS
        target.addresses = found;
        onChange.run();
    }

    private static List<InetSocketAddress> lookUp(Endpoint endpoint) {
        try {
            return List.of(InetAddress.getAllByName(endpoint.host())).stream()
                    .map(address -> new InetSocketAddress(address, endpoint.port()))
                    .toList();
        } catch (UnknownHostException unknown) {
            return List.of();
        }
    }
}
