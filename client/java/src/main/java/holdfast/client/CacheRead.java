package holdfast.client;

import static java.util.concurrent.TimeUnit.NANOSECONDS;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Result;
import java.util.Optional;

/** The state of one read through a {@link LoadingCache}. Only its caller's thread uses it. */
final class CacheRead<V> {
    /** The values of the attribute holdfast.cache.result. */
    enum Outcome {
        HIT,
        MISS,
        BYPASS,
        ERROR
    }

    final ByteString key;
    final long beganNanos = System.nanoTime();

    Outcome outcome = Outcome.ERROR;
    /** Whether its caller can load the value, and so need not wait for an election. */
    boolean hasLoader = true;
    /** Null until the read has a result. */
    Optional<V> value;
    /** The stored form of that result, or null if it has none. */
    Optional<ByteString> bytes;
    /** What the plain get has found, or null. */
    Result found;
    /** Empty if the node has given none. */
    String ticket = "";
    /** How many loads of others it has met. */
    int awaited;
    /** The revision of the latest claim among them. */
    long awaitedClaim;
    /** When the result is known to have been current. */
    long currentAtNanos = beganNanos;

    private final Codec<V> codec;

    CacheRead(ByteString key, Codec<V> codec) {
        this.key = key;
        this.codec = codec;
    }

    boolean hasResult() {
        return value != null;
    }

    boolean isCacheable() {
        return bytes != null;
    }

    long waitedMs() {
        return NANOSECONDS.toMillis(System.nanoTime() - beganNanos);
    }

    /** Takes a result, or throws the codec's exception. */
    void take(Optional<ByteString> found) {
        value = found.map(stored -> CheckingDecoder.decodeCached(codec, stored));
        bytes = found;
    }

    /** Takes what a plain get has found, if that is a hit. All other formats are left to the node. */
    boolean takeIfHit(Result found) {
        boolean isAbsent = Markers.ABSENT.equals(found.getValue());
        boolean isPlain = Operations.exists(found) && !found.getValue().startsWith(Markers.RESERVED);
        if (!isAbsent && !isPlain) return false;
        try {
            take(isAbsent ? Optional.empty() : Optional.of(found.getValue()));
        } catch (RuntimeException ofCodec) {
            return false;
        }
        outcome = Outcome.HIT;
        return true;
    }
}
