package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.RequestId;
import java.security.SecureRandom;
import java.util.LinkedHashSet;
import java.util.Set;

/** Gives each write the identity by which it takes effect at most once, on streams and in unary calls alike. */
final class Session {
    private static final int ID_BYTES = 16;

    final ByteString id;
    /** In the order of their sequences. */
    private final Set<Call<?>> openWrites = new LinkedHashSet<>();

    private long lastSequence;

    Session() {
        var random = new byte[ID_BYTES];
        new SecureRandom().nextBytes(random);
        id = ByteString.copyFrom(random);
    }

    long nextSequence() {
        lastSequence++;
        return lastSequence;
    }

    void identify(Call<?> write, long notAfterMs) {
        write.sequence = nextSequence();
        write.notAfterMs = notAfterMs;
        openWrites.add(write);
    }

    /** The write's identity will never be sent again. */
    void forget(Call<?> write) {
        if (write.notAfterMs == 0) return;
        openWrites.remove(write);
        write.sequence = 0;
        write.notAfterMs = 0;
    }

    /** The lowest sequence that may still be retried. Shards drop their records of lower ones. */
    long answeredBelow() {
        return openWrites.isEmpty() ? lastSequence + 1 : openWrites.iterator().next().sequence;
    }

    RequestId requestId(Call<?> write) {
        return RequestId.newBuilder()
                .setSession(id)
                .setSequence(write.sequence)
                .setNotAfterMs(write.notAfterMs)
                .setAnsweredBelow(answeredBelow())
                .build();
    }
}
