package holdfast.client;

import com.google.protobuf.ByteString;
import java.util.function.Function;

/** The decoder of a {@link Codec} that is stricter with a cached value, because that can be loaded again. */
interface CheckingDecoder<T> extends Function<ByteString, T> {
    /** Also throws if the bytes lack a part of the value, as when an earlier release has stored them. */
    T applyToCached(ByteString bytes);

    static <T> T decodeCached(Codec<T> codec, ByteString bytes) {
        return codec.decode() instanceof CheckingDecoder<T> checking
                ? checking.applyToCached(bytes)
                : codec.decode().apply(bytes);
    }
}
