package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.ShardMap;
import holdfast.v1.Types.Units;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;

/** The shards of the client's namespace, with their leaders and clocks. It is only a hint: nodes check everything. */
final class ShardTable {
    private final String namespace;
    private final Shard unknown = new Shard(0, ByteString.EMPTY, ByteString.EMPTY);
    private List<Shard> inOrder = List.of();
    private Map<Long, Shard> byGroup = Map.of();
    private long epoch;
    private long highestGroup;
    /** The latest clock of any group. New groups continue the clocks of their sources. */
    private long latestAheadMs = System.currentTimeMillis() - Clock.nowMs();
    /** Null: the namespace is not hashed. Callers read it without the lock, to hash their keys. */
    private volatile Units units;

    ShardTable(String namespace) {
        this.namespace = namespace;
    }

    Units units() {
        return units;
    }

    long highestGroup() {
        return highestGroup;
    }

    /** Takes the map, unless it is older. Returns whether it did. */
    boolean update(ShardMap map) {
        if (map.getEpoch() < epoch) return false;
        var shards = new ArrayList<Shard>();
        var groups = new HashMap<Long, Shard>();
        Units found = null;
        for (var entry : map.getShardsList()) {
            if (!entry.getNamespace().equals(namespace)) continue;
            var shard = byGroup.get(entry.getGroup());
            if (shard == null) shard = new Shard(entry.getGroup(), entry.getStart(), entry.getEnd());
            shard.replicas = entry.getReplicasList();
            if (entry.getLeader() != 0) shard.leader = entry.getLeader();
            if (entry.hasUnits()) found = entry.getUnits();
            shards.add(shard);
            groups.put(shard.group, shard);
            highestGroup = Math.max(highestGroup, shard.group);
        }
        epoch = map.getEpoch();
        inOrder = shards;
        byGroup = groups;
        if (!Objects.equals(units, found)) units = found;
        return true;
    }

    /** Forgets everything, because the cluster was created again. */
    void clear() {
        epoch = 0;
        highestGroup = 0;
        update(ShardMap.getDefaultInstance());
    }

    /** The shard of a place, or the stand-in. */
    Shard locate(ByteString place) {
        int low = 0;
        int high = inOrder.size();
        while (low < high) {
            int middle = (low + high) >>> 1;
            if (Places.compare(inOrder.get(middle).start, place) <= 0) low = middle + 1;
            else high = middle;
        }
        if (low == 0) return unknown;
        var shard = inOrder.get(low - 1);
        return shard.end.isEmpty() || Places.compare(place, shard.end) < 0 ? shard : unknown;
    }

    /** The shard of a group, or the stand-in. */
    Shard ofGroup(long group) {
        return byGroup.getOrDefault(group, unknown);
    }

    /** The addresses of the nodes that have a replica, by node. */
    Map<Integer, String> addresses() {
        var addresses = new HashMap<Integer, String>();
        for (var shard : inOrder) {
            for (var replica : shard.replicas) addresses.put(replica.getNode(), replica.getAddress());
        }
        return addresses;
    }

    /** @param stampMs 0: not known */
    void learnTime(Shard shard, long stampMs, long nowMs) {
        if (stampMs == 0) return;
        latestAheadMs = stampMs - nowMs;
        shard.clockAheadMs = latestAheadMs;
        shard.hasClock = shard.isKnown();
    }

    /** The time of the shard's group at a time of {@link Clock}. */
    long stampAt(Shard shard, long localMs) {
        return localMs + (shard.hasClock ? shard.clockAheadMs : latestAheadMs);
    }
}
