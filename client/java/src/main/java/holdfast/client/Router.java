package holdfast.client;

import holdfast.v1.CacheOuterClass.Answers;
import holdfast.v1.CacheOuterClass.ShardMap;
import holdfast.v1.CacheOuterClass.Welcome;
import holdfast.v1.PlacementGrpc;
import holdfast.v1.PlacementOuterClass.GetMapRequest;
import holdfast.v1.Types;
import java.util.Map;

/** Chooses the node of each attempt, and keeps the shard map fresh. It follows no redirects: nodes forward. */
final class Router {
    /** The least time between two fetches of a map that is known to be outdated. */
    private static final long OUTDATED_MS = 200;

    private static final long FETCH_TIMEOUT_MS = 5000;

    private final Nodes nodes;
    private final ShardTable shards;
    private final GetMapRequest mapRequest;
    private int rotation;
    private boolean isFetching;
    private long fetchedAt = -OUTDATED_MS;
    private long fetchAt = Long.MAX_VALUE;

    Router(Nodes nodes, ShardTable shards, String namespace) {
        this.nodes = nodes;
        this.shards = shards;
        mapRequest = GetMapRequest.newBuilder().setNamespace(namespace).build();
    }

    /** A node that can serve the call itself, or null. */
    Connection direct(Call<?> call, Shard shard, long now) {
        boolean anyReplicaServes = (call.mayBeStale() && !call.mustBeLinearizable) || call.isSessionRead();
        if (anyReplicaServes) return replica(shard, now);
        var leader = nodes.to(shard.leader);
        return leader == null || (leader.isAvoided(now) && hasUnsuspectedNode(now)) ? null : leader;
    }

    /**
     * A node that takes the call to its shard. Null: there is no connection.
     *
     * @param failedAt is chosen only if there is no other; may be null
     */
    Connection any(Shard shard, Connection failedAt, long now) {
        var leader = nodes.to(shard.leader);
        if (leader != null && leader != failedAt && !leader.isAvoided(now)) return leader;
        Connection fallback = null;
        rotation++;
        for (int step = 0; step < nodes.ready.size(); step++) {
            var connection = nodes.ready.get(Math.floorMod(rotation + step, nodes.ready.size()));
            if (connection != failedAt && !connection.isAvoided(now)) return connection;
            if (fallback == null || fallback == failedAt) fallback = connection;
        }
        return fallback;
    }

    void learn(Welcome welcome, long now) {
        learn(welcome.getMap());
        for (var stamp : welcome.getStampsList()) {
            shards.learnTime(shards.ofGroup(stamp.getGroup()), stamp.getStampMs(), now);
        }
    }

    /** Takes the leader and the clock of the group that has answered. */
    void learn(Answers answers, long now) {
        var shard = answeredBy(answers.getToken().getGroup(), answers.getStampMs(), now);
        if (shard.isKnown() && answers.getLeader() != 0) shard.leader = answers.getLeader();
    }

    /** Takes the clock of the group that has answered, and returns its shard. */
    Shard answeredBy(long group, long stampMs, long now) {
        var shard = shards.ofGroup(group);
        shards.learnTime(shard, stampMs, now);
        if (!shard.isKnown()) fetchMapSoon();
        return shard;
    }

    /** A node could not serve an operation that was sent to it as a replica of this shard. */
    void learn(Types.Error failure, Answers answers, Shard shard) {
        switch (failure.getReason()) {
            case REASON_NOT_LEADER -> {
                if (shard.leader == answers.getNode() || answers.getLeader() != 0) shard.leader = answers.getLeader();
                fetchMapSoon();
            }
            case REASON_WRONG_SHARD, REASON_UNKNOWN_NAMESPACE -> {
                shard.leader = 0;
                fetchMapSoon();
            }
            default -> {}
        }
    }

    void tick(long now) {
        if (isFetching || now < fetchAt) return;
        var connection = any(shards.ofGroup(0), null, now);
        if (connection == null) return;
        isFetching = true;
        fetchedAt = now;
        fetchAt = Long.MAX_VALUE;
        int generation = nodes.generation;
        connection.call(
                PlacementGrpc.getGetMapMethod(),
                mapRequest,
                Map.of(),
                FETCH_TIMEOUT_MS,
                response -> {
                    isFetching = false;
                    if (generation == nodes.generation) learn(response.getMap());
                },
                failure -> isFetching = false); // the next misplaced call asks again
    }

    private void fetchMapSoon() {
        fetchAt = Math.min(fetchAt, fetchedAt + OUTDATED_MS);
    }

    private void learn(ShardMap map) {
        if (shards.update(map)) nodes.setAddresses(shards.addresses());
    }

    private Connection replica(Shard shard, long now) {
        int count = shard.replicas.size();
        Connection avoided = null;
        rotation++;
        for (int step = 0; step < count; step++) {
            var connection = nodes.to(
                    shard.replicas.get(Math.floorMod(rotation + step, count)).getNode());
            if (connection == null) continue;
            if (!connection.isAvoided(now)) return connection;
            avoided = connection;
        }
        return avoided;
    }

    private boolean hasUnsuspectedNode(long now) {
        return nodes.ready.stream().anyMatch(connection -> !connection.isAvoided(now));
    }
}
