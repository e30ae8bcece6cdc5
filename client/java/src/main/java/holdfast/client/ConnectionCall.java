package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Get;

/** Waits for a node that answers, on behalf of a watch or a generated stub. It sends nothing. */
final class ConnectionCall extends UnaryCall<Connection> {
    ConnectionCall() {
        super(ByteString.EMPTY);
    }

    @Override
    String name() {
        return "connect";
    }

    @Override
    boolean isUrgent() {
        return true;
    }

    @Override
    Get freshness() {
        return Options.ANY.get();
    }

    @Override
    void send(UnaryAttempt attempt) {
        result = attempt.connection();
        result.probe();
        attempt.succeed();
    }
}
