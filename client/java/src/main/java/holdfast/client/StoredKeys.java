package holdfast.client;

import static holdfast.client.OperationCall.KEY_BYTES_MAX;
import static holdfast.client.Options.require;

import com.google.protobuf.ByteString;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.HexFormat;

/** The keys under which a {@link LoadingCache} stores its values. See docs/internals/formats.md#cached-values. */
final class StoredKeys {
    /** The start of a long key that is stored unchanged. A byte that UTF-8 lacks and a hash follow it. */
    private static final int PREFIX_BYTES_MAX = KEY_BYTES_MAX - 65;

    private static final int LOGGED_DIGITS = 8;
    private static final ByteString SEPARATOR = ByteString.copyFrom(new byte[] {(byte) 0xff});

    private StoredKeys() {}

    static ByteString of(ByteString prefix, String name) {
        var key = prefix.concat(Codec.UTF8.encode().apply(name));
        if (key.size() <= KEY_BYTES_MAX) return key;
        require(
                prefix.size() <= PREFIX_BYTES_MAX,
                "a prefix may have 959 bytes before a long key, not %s",
                prefix.size());
        return key.substring(0, PREFIX_BYTES_MAX).concat(SEPARATOR).concat(hashOf(key));
    }

    /** The key of a write-behind write is never shortened, because the job could not find its row. */
    static ByteString ofRow(ByteString prefix, String name) {
        var key = prefix.concat(Codec.UTF8.encode().apply(name));
        require(key.size() <= KEY_BYTES_MAX, "a key may have 1024 bytes with its prefix, not %s", key.size());
        return key;
    }

    /** Names a stored key in a log without showing it, as the nodes and the other languages do: user/#27a51f82. */
    static String logged(ByteString prefix, ByteString key) {
        var oneLine = prefix.toStringUtf8().replaceAll("\\p{Cc}", "?");
        return oneLine + "#" + hashOf(key).substring(0, LOGGED_DIGITS).toStringUtf8();
    }

    private static ByteString hashOf(ByteString key) {
        try {
            var hash = MessageDigest.getInstance("SHA-256").digest(key.toByteArray());
            return ByteString.copyFromUtf8(HexFormat.of().formatHex(hash));
        } catch (NoSuchAlgorithmException impossible) {
            throw new IllegalStateException("every Java platform must have SHA-256", impossible);
        }
    }
}
