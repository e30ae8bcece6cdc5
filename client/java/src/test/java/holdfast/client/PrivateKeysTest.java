package holdfast.client;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.math.BigInteger;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyPairGenerator;
import java.security.interfaces.ECPrivateKey;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Arrays;
import java.util.Base64;
import java.util.HexFormat;
import java.util.List;
import org.junit.jupiter.api.Test;

class PrivateKeysTest {
    private static final int RSA_WRAPPER_BYTES = 26;

    private static String pem(String kind, byte[] der) {
        var body = Base64.getMimeEncoder().encodeToString(der);
        return "-----BEGIN %s-----\n%s\n-----END %s-----\n".formatted(kind, body, kind);
    }

    private static byte[] converted(String pem) {
        return Base64.getMimeDecoder().decode(PrivateKeys.toPkcs8(pem).replaceAll("-----.*-----", ""));
    }

    @Test
    void aKeyInPkcs1IsWrappedAsTheJdkDoes() throws GeneralSecurityException {
        var generator = KeyPairGenerator.getInstance("RSA");
        generator.initialize(1024);
        var pkcs8 = generator.generateKeyPair().getPrivate().getEncoded();
        var pkcs1 = Arrays.copyOfRange(pkcs8, RSA_WRAPPER_BYTES, pkcs8.length);
        assertArrayEquals(pkcs8, converted(pem("RSA PRIVATE KEY", pkcs1)));
    }

    @Test
    void aKeyInSec1KeepsItsCurveAlsoAfterOtherBlocks() throws GeneralSecurityException {
        var secret = "17".repeat(32);
        var p256 = "06082a8648ce3d030107";
        var sec1 = HexFormat.of().parseHex("30310201010420" + secret + "a00a" + p256);
        var file = pem("EC PARAMETERS", HexFormat.of().parseHex(p256)) + pem("EC PRIVATE KEY", sec1);
        var key = (ECPrivateKey) KeyFactory.getInstance("EC").generatePrivate(new PKCS8EncodedKeySpec(converted(file)));
        assertEquals(new BigInteger(secret, 16), key.getS());
        assertEquals(256, key.getParams().getOrder().bitLength());
    }

    @Test
    void otherKeysAreRefusedWithTheCommandThatConvertsThem() {
        for (var kind : List.of("ENCRYPTED PRIVATE KEY", "DSA PRIVATE KEY")) {
            var refusal = assertThrows(IllegalArgumentException.class, () -> converted(pem(kind, new byte[3])));
            assertTrue(refusal.getMessage().contains("openssl pkcs8"), refusal.getMessage());
        }
    }
}
