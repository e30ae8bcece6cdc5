package holdfast.client;

import com.google.protobuf.ByteString;

/** A call whose attempts are gRPC calls of their own, outside the stream. */
abstract class UnaryCall<T> extends Call<T> {
    UnaryCall(ByteString key) {
        super(key);
    }

    /** Makes an attempt. */
    abstract void send(UnaryAttempt attempt);
}
