package holdfast.client;

import holdfast.v1.CacheOuterClass.Welcome;
import holdfast.v1.Types.Token;

/**
 * Which cluster a node or a token belongs to.
 *
 * @param incarnation changes when a cluster of this name is created again; 0: not known
 */
record ClusterIdentity(String name, long incarnation) {
    static ClusterIdentity of(Welcome welcome) {
        return new ClusterIdentity(welcome.getClusterId(), welcome.getIncarnation());
    }

    static ClusterIdentity of(Token token) {
        return new ClusterIdentity(token.getClusterId(), token.getIncarnation());
    }

    boolean fits(ClusterIdentity other) {
        boolean isOneUnknown = incarnation == 0 || other.incarnation == 0;
        return name.equals(other.name) && (isOneUnknown || incarnation == other.incarnation);
    }

    @Override
    public String toString() {
        return "cluster \"" + name + "\", incarnation " + incarnation;
    }
}
