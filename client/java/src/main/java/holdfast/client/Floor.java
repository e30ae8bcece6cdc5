package holdfast.client;

import holdfast.v1.Types;

/** The lowest feature level of a cluster that this package works with. It assumes all that this level offers. */
final class Floor {
    static final int LEVEL_MIN = 8;

    /** How an operator brings a cluster up to {@link #LEVEL_MIN}. */
    private static final String CURE = "upgrade its nodes to 0.7.0 and run `holdfast cluster upgrade --finalize`, "
            + "or stop all its nodes and then start them with this release";

    private Floor() {}

    /** Returns the failure of calls if a welcome from this address names a lower level, and otherwise null. */
    static Types.Error refusal(String address, int level) {
        if (level >= LEVEL_MIN) return null;
        var problem = "the cluster at " + address + " is too old for this client (feature level " + level + ")";
        return Failures.unimplemented(problem + ": " + CURE);
    }
}
