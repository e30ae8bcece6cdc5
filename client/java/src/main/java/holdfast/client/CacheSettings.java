package holdfast.client;

import com.google.protobuf.ByteString;

/**
 * What a {@link CacheBuilder} has collected.
 *
 * @param absentTtlMs 0 if absence is not cached
 * @param read the level of a hit
 */
record CacheSettings(
        ByteString prefix,
        Options.Ttl ttl,
        double jitter,
        long absentTtlMs,
        Options.Read read,
        long maxStalenessMs,
        boolean hasWriteBehind,
        int maxBypassLoads,
        boolean confirmsInvalidations,
        boolean awaitsElections) {}
