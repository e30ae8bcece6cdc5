package holdfast.spring;

import com.google.protobuf.ByteString;
import holdfast.client.HoldfastException;
import holdfast.client.LoadingCache;
import java.time.Duration;
import java.util.Optional;
import java.util.function.BooleanSupplier;

/**
 * A put into a cache with store-puts.
 *
 * @param value is encoded already, because the caller may change the object before a commit
 */
record StoredPut(Region region, String key, Optional<ByteString> value) {
    /** Stores the value, or throws. */
    void run() {
        if (ttl().isZero()) {
            new Eviction(region, key).send().run();
            return;
        }
        boolean isStored = false;
        try {
            isStored = (!region.confirms || awaitEviction()) && region.cache.tryOverwrite(key, value, ttl());
        } finally {
            // The old value must not outlive a change of its row, nor a put that seems to have worked.
            if (!isStored && (region.types.hasLoader || !region.confirms)) new Eviction(region, key).send();
        }
        if (!isStored && region.confirms)
            throw region.unconfirmed("the put of " + region.cache.loggedKey(key), "It may be lost");
    }

    /** Returns a hit with what the key holds, or else stores the value. */
    LoadingCache.Lookup<ByteString> runIfAbsent() {
        if (ttl().isZero())
            throw new IllegalArgumentException(
                    "the cache \"" + region.name + "\" stores no null: raise its absent-ttl");
        var message =
                "putIfAbsent of " + region.cache.loggedKey(key) + " is not confirmed, so nobody knows who has won";
        if (!awaitEviction()) throw new UnconfirmedWriteException(message, null);
        try {
            return region.cache.overwriteIfMissing(key, value, ttl());
        } catch (HoldfastException failure) {
            throw new UnconfirmedWriteException(message, failure);
        }
    }

    /** Returns false while an earlier eviction is still retried, which would delete the new value. */
    private boolean awaitEviction() {
        BooleanSupplier isSettled = () -> !region.cache.isInvalidationPending(key);
        return isSettled.getAsBoolean() || region.patience.await(isSettled);
    }

    private Duration ttl() {
        return value.isPresent() ? region.ttl : region.ttlOfNull;
    }
}
