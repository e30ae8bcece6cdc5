package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Result;
import holdfast.v1.Types.Reason;

/**
 * The writes of a {@link LoadingCache} that have no ticket. Each names the revision that it replaces, so an attempt that
 * arrives late cannot undo an invalidation.
 */
record DirectWrites(CacheStore store) {
    /** Beyond this, a write that keeps losing to other writes counts as overwritten by them. */
    private static final int CONTESTED_ATTEMPTS_MAX = 3;

    /** Returns false if the shard does not answer, and throws if it refuses the write. */
    boolean overwrite(ByteString key, ByteString stored, Options.Ttl ttl) {
        for (int attempt = 1; ; attempt++) {
            var get = get(key);
            var failure = store.attempt(get);
            if (failure == null) failure = store.attempt(replacement(key, stored, ttl, get.result));
            if (failure == null) return true;
            if (Failures.mayPass(failure)) return false;
            if (failure.getReason() != Reason.REASON_CONDITION_FAILED) throw new HoldfastException(failure);
            if (attempt >= CONTESTED_ATTEMPTS_MAX && Markers.holdsResult(get.result)) return true;
        }
    }

    /**
     * Returns what the key holds, or null if it has stored the value. It waits like any call of the client, because
     * only the answer to the write tells who has won.
     */
    ByteString putIfAbsent(ByteString key, ByteString stored, Options.Ttl ttl) {
        while (true) {
            var get = get(key);
            store.caller.callCluster(get);
            if (Markers.holdsResult(get.result)) return get.result.getValue();
            try {
                store.caller.callCluster(replacement(key, stored, ttl, get.result));
                return null;
            } catch (HoldfastException error) {
                if (error.reason() != Reason.REASON_CONDITION_FAILED) throw error;
            }
        }
    }

    private static OperationCall get(ByteString key) {
        var get = Operations.RAW.get(key, Options.LINEARIZABLE);
        get.showsMarkers = true;
        return get;
    }

    private OperationCall replacement(ByteString key, ByteString stored, Options.Ttl ttl, Result found) {
        store.refuseWriteBehind(key); // A new client has only now heard of the jobs.
        return Operations.RAW.put(key, stored, ttl, Options.CACHED, Options.ifRevision(found.getRevision()));
    }
}
