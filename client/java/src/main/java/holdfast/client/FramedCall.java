package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Operation;
import holdfast.v1.CacheOuterClass.Result;

/** A call that travels in frames. */
abstract class FramedCall<T> extends Call<T> {
    /** More than a node accepts. A larger operation could make its frame too large, which would end the stream. */
    static final int OPERATION_BYTES_MAX = 2 << 20;

    FramedCall(ByteString key) {
        super(key);
    }

    /** Under which key the near cache holds the result of a read. */
    NearCache.Key nearKey() {
        return NearCache.Key.ofValue(key);
    }

    /** The operation for a frame. */
    abstract Operation encode();

    /** Takes the result of a successful attempt. */
    abstract void accept(Result answer);
}
