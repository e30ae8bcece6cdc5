package holdfast.client;

import static java.util.Collections.frequency;

import java.util.Comparator;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Predicate;

/**
 * Decides when a client leaves its cluster for the one that has replaced it. The clients of all languages share this
 * rule: see docs/internals/clients.md, and the test vectors in client/vectors.json.
 *
 * <p>In the lists of clusters, null stands for an address at which no node answers.
 */
final class Following {
    /** A cluster that has been out of reach for so long is no longer assumed to be restarting. */
    private static final long GONE_AFTER_MS = 60_000;

    private Following() {}

    /**
     * The cluster that has replaced the client's own. Empty: the client stays.
     *
     * @param learned for each address of the shard map
     * @param silentMs how long the client has had no connection to its own cluster
     */
    static Optional<ClusterIdentity> clusterToFollow(
            ClusterIdentity own, List<ClusterIdentity> endpoints, List<ClusterIdentity> learned, long silentMs) {
        var others =
                distinct(endpoints).stream().filter(found -> !found.equals(own)).toList();
        int remaining = Math.max(frequency(endpoints, own), frequency(learned, own));
        Predicate<ClusterIdentity> hasReplacedOwn = other -> {
            if (frequency(endpoints, other) <= remaining) return false;
            boolean hasMostEndpoints = 2 * frequency(endpoints, other) > endpoints.size();
            if (!other.name().equals(own.name())) {
                return hasMostEndpoints || (others.size() == 1 && silentMs >= GONE_AFTER_MS);
            }
            if (other.incarnation() > own.incarnation()) return true;
            return hasMostEndpoints && 2 * frequency(learned, other) > learned.size();
        };
        Comparator<ClusterIdentity> byEndpoints = Comparator.comparingInt(other -> frequency(endpoints, other));
        return others.stream().filter(hasReplacedOwn).max(byEndpoints.thenComparingLong(ClusterIdentity::incarnation));
    }

    /** The cluster for which a name counts, given the cluster at each of its addresses. Null: none. */
    static ClusterIdentity clusterOfName(ClusterIdentity own, List<ClusterIdentity> addresses) {
        var clusters = distinct(addresses);
        if (clusters.contains(own)) return own;
        return clusters.size() == 1 ? clusters.get(0) : null;
    }

    private static List<ClusterIdentity> distinct(List<ClusterIdentity> found) {
        return found.stream().filter(Objects::nonNull).distinct().toList();
    }
}
