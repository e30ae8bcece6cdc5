package holdfast.client;

import static holdfast.client.Options.require;
import static java.nio.charset.StandardCharsets.US_ASCII;

import com.google.protobuf.ByteString;
import java.math.BigInteger;
import java.util.Base64;
import java.util.HexFormat;
import java.util.regex.Pattern;

/** Converts private keys to PKCS #8, the only format that gRPC reads. The key itself is only wrapped (RFC 5208). */
final class PrivateKeys {
    private static final Pattern PEM = Pattern.compile(
            "(?s)-----BEGIN (?<kind>[A-Z]+ )?PRIVATE KEY-----(?<body>.*?)-----END [A-Z ]*PRIVATE KEY-----");
    private static final String CONVERT = "convert it with `openssl pkcs8 -topk8 -nocrypt`";
    private static final ByteString VERSION = hex("020100");
    private static final ByteString RSA_ALGORITHM = hex("06092a864886f70d0101010500");
    private static final ByteString EC_ALGORITHM = hex("06072a8648ce3d0201");
    private static final int OCTET_STRING = 0x04;
    private static final int OBJECT_IDENTIFIER = 0x06;
    private static final int SEQUENCE = 0x30;
    private static final int EC_PARAMETERS = 0xa0;
    private static final int LONG_LENGTH = 0x80;

    /** An element of DER, and what follows it. */
    private record Element(int tag, ByteString content, ByteString rest) {
        static Element read(ByteString bytes) {
            int length = Byte.toUnsignedInt(bytes.byteAt(1));
            int start = 2;
            if (length > LONG_LENGTH) {
                start += length - LONG_LENGTH;
                length = new BigInteger(1, bytes.substring(2, start).toByteArray()).intValue();
            }
            int tag = Byte.toUnsignedInt(bytes.byteAt(0));
            return new Element(tag, bytes.substring(start, start + length), bytes.substring(start + length));
        }
    }

    private PrivateKeys() {}

    /** Takes PEM with a key in PKCS #8, PKCS #1 or SEC1. Throws IllegalArgumentException for any other. */
    static String toPkcs8(String pem) {
        var block = PEM.matcher(pem);
        require(block.find(), "the key file has no private key in PEM format");
        var kind = block.group("kind");
        if (kind == null) return block.group();
        boolean isEncrypted = "ENCRYPTED ".equals(kind) || block.group("body").contains("ENCRYPTED");
        require(!isEncrypted, "the private key is encrypted: %s", CONVERT);
        require(
                "RSA ".equals(kind) || "EC ".equals(kind),
                "the private key is of the kind %s: %s",
                kind.strip(),
                CONVERT);
        var key = ByteString.copyFrom(Base64.getMimeDecoder().decode(block.group("body")));
        var algorithm = "RSA ".equals(kind) ? RSA_ALGORITHM : EC_ALGORITHM.concat(curveOf(key));
        var fields = VERSION.concat(element(SEQUENCE, algorithm)).concat(element(OCTET_STRING, key));
        var body = Base64.getMimeEncoder().encode(element(SEQUENCE, fields).toByteArray());
        return "-----BEGIN PRIVATE KEY-----\n" + new String(body, US_ASCII) + "\n-----END PRIVATE KEY-----\n";
    }

    /** The identifier of the curve, from the parameters of a key in SEC1 (RFC 5915). */
    private static ByteString curveOf(ByteString key) {
        var fields = Element.read(key).content();
        while (!fields.isEmpty()) {
            var field = Element.read(fields);
            if (field.tag() == EC_PARAMETERS && field.content().byteAt(0) == OBJECT_IDENTIFIER) return field.content();
            fields = field.rest();
        }
        throw new IllegalArgumentException(
                "the private key names no curve: make one with a named curve, such as P-256");
    }

    private static ByteString element(int tag, ByteString content) {
        int length = content.size();
        byte[] header;
        if (length < LONG_LENGTH) header = new byte[] {(byte) tag, (byte) length};
        else if (length <= 0xff) header = new byte[] {(byte) tag, (byte) (LONG_LENGTH + 1), (byte) length};
        else header = new byte[] {(byte) tag, (byte) (LONG_LENGTH + 2), (byte) (length >> 8), (byte) length};
        return ByteString.copyFrom(header).concat(content);
    }

    private static ByteString hex(String digits) {
        return ByteString.copyFrom(HexFormat.of().parseHex(digits));
    }
}
