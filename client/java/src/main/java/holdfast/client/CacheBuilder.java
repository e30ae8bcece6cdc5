package holdfast.client;

import static holdfast.client.Options.require;

import com.google.protobuf.ByteString;
import java.time.Duration;

/** Describes a {@link LoadingCache}. {@link Holdfast#cache} returns one. */
public final class CacheBuilder {
    private final Caller caller;
    private final ByteString prefix;
    private final Options.Ttl ttl;
    private double jitter = 0.1;
    private long absentTtlMs;
    private Options.Read read = Options.LINEARIZABLE;
    private long maxStalenessMs;
    private boolean hasWriteBehind;
    private int maxBypassLoads = 32;
    private boolean confirmsInvalidations = true;
    private boolean awaitsElections;

    CacheBuilder(Caller caller, String prefix, Duration ttl) {
        require(!prefix.isEmpty(), "the prefix is empty: give the cache one of its own, such as \"user/\"");
        this.caller = caller;
        this.prefix = Codec.UTF8.encode().apply(prefix);
        this.ttl = Options.ttl(ttl);
        absentTtlMs = Math.min(5000, this.ttl.ms);
    }

    /** Shortens the TTL of loaded values by up to this share, so that they do not expire together. Default: 0.1. */
    public CacheBuilder jitter(double share) {
        require(share >= 0 && share < 1, "jitter must be a share of the TTL, from 0 to below 1, not %s", share);
        jitter = share;
        return this;
    }

    /** How long a missing row is cached, or zero for not at all. Default: 5 s, but at most the TTL. */
    public CacheBuilder absentTtl(Duration absentTtl) {
        absentTtlMs = absentTtl.isZero() ? 0 : Options.millis("absentTtl", absentTtl, 10, Options.TTL_MAX);
        return this;
    }

    /** Lets hits of up to this age come from the near cache. By default, and with zero, every hit is linearizable. */
    public CacheBuilder maxStaleness(Duration age) {
        boolean isPossible = age.isZero() || caller.pipeline().near.watchOf(prefix) != null;
        require(isPossible, "maxStaleness needs a near cache: pass \"%s\" to Builder.nearCache", prefix.toStringUtf8());
        read = age.isZero() ? Options.LINEARIZABLE : Options.bounded(age);
        maxStalenessMs = age.toMillis();
        return this;
    }

    /**
     * Says that a write-behind job stores the prefix. The cache's {@code set} and {@code remove} then change the
     * database, and reads fail during an outage, because the database may lack writes.
     */
    public CacheBuilder writeBehind() {
        hasWriteBehind = true;
        return this;
    }

    /** Limits the concurrent loads whose values cannot be cached, as during an outage. Default: 32. */
    public CacheBuilder maxBypassLoads(int count) {
        require(count >= 1, "maxBypassLoads must be at least 1, not %s", count);
        maxBypassLoads = count;
        return this;
    }

    /**
     * By default, an invalidation waits for the client's timeout, which covers a leader election, before it is reported
     * as pending. With false, it waits only for the outage timeout.
     */
    public CacheBuilder confirmInvalidations(boolean confirms) {
        confirmsInvalidations = confirms;
        return this;
    }

    /**
     * Makes {@link LoadingCache#peek} and the overwrites wait for the client's timeout at the start of an outage, which
     * covers a leader election. This is for values that no loader can restore. Reads with a loader never wait.
     */
    public CacheBuilder awaitElections() {
        awaitsElections = true;
        return this;
    }

    /** Does not wait for the cluster. With a {@link JsonCodec}, the other languages can read the values too. */
    public <V> LoadingCache<V> build(Codec<V> codec) {
        var settings = new CacheSettings(
                prefix,
                ttl,
                jitter,
                absentTtlMs,
                read,
                maxStalenessMs,
                hasWriteBehind,
                maxBypassLoads,
                confirmsInvalidations,
                awaitsElections);
        var telemetry = new CacheTelemetry(caller.pipeline().telemetry, prefix.toStringUtf8());
        var store = new CacheStore(caller, settings, telemetry);
        return new LoadingCache<>(store, new Loads(store), codec);
    }
}
