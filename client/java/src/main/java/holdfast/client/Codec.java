package holdfast.client;

import static holdfast.client.Options.require;
import static holdfast.v1.Types.Reason.REASON_WRONG_TYPE;

import com.google.protobuf.ByteString;
import java.util.Objects;
import java.util.function.Function;

/** Converts keys or values to bytes and back. */
public record Codec<T>(Function<T, ByteString> encode, Function<ByteString, T> decode) {
    public static final Codec<ByteString> BYTES = new Codec<>(Objects::requireNonNull, bytes -> bytes);
    /** Refuses what is not valid, instead of replacing characters. */
    public static final Codec<String> UTF8 = new Codec<>(Codec::fromText, Codec::toText);

    private static ByteString fromText(String text) {
        var bytes = ByteString.copyFromUtf8(text);
        require(bytes.toStringUtf8().equals(text), "the text has half a surrogate pair: use Codec.BYTES");
        return bytes;
    }

    private static String toText(ByteString bytes) {
        if (bytes.isValidUtf8()) return bytes.toStringUtf8();
        throw new HoldfastException(Failures.refused(REASON_WRONG_TYPE, "the bytes are not UTF-8: use Codec.BYTES"));
    }
}
