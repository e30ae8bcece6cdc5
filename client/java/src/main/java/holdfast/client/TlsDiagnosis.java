package holdfast.client;

import static java.nio.charset.StandardCharsets.US_ASCII;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.Socket;
import java.security.GeneralSecurityException;
import java.security.cert.CertificateException;
import java.util.Optional;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLSocket;

/**
 * Finds out whether only one side uses TLS. gRPC then reports just a closed connection, as it does for a forwarded
 * port without a node. So this tries the other protocol, and sends no credentials.
 */
final class TlsDiagnosis {
    private static final int TIMEOUT_MS = 2000;
    private static final byte[] HTTP2_PREFACE = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0".getBytes(US_ASCII);
    private static final int FRAME_TYPE_AT = 3;
    private static final int SETTINGS = 4;

    private TlsDiagnosis() {}

    /** The mistake and its remedy, if there is one. It blocks. */
    static Optional<String> mistakeAt(InetSocketAddress address, boolean hasTls) {
        try (var socket = new Socket(Proxy.NO_PROXY)) {
            socket.connect(address, TIMEOUT_MS);
            socket.setSoTimeout(TIMEOUT_MS);
            if (hasTls && speaksPlaintext(socket)) {
                return Optional.of("the node does not use TLS, but this client does:"
                        + " remove Builder.tls, https:// and the variables HOLDFAST_TLS_*");
            }
            if (!hasTls && speaksTls(socket, address)) {
                return Optional.of("the node uses TLS, but this client does not:"
                        + " give the CA file in Builder.tls or HOLDFAST_TLS_CA");
            }
            return Optional.empty();
        } catch (IOException | GeneralSecurityException noAnswer) {
            return Optional.empty();
        }
    }

    private static boolean speaksPlaintext(Socket socket) throws IOException {
        socket.getOutputStream().write(HTTP2_PREFACE);
        var header = socket.getInputStream().readNBytes(FRAME_TYPE_AT + 1);
        return header.length > FRAME_TYPE_AT && header[0] == 0 && header[FRAME_TYPE_AT] == SETTINGS;
    }

    private static boolean speaksTls(Socket socket, InetSocketAddress address) throws GeneralSecurityException {
        var context = SSLContext.getInstance("TLS");
        context.init(null, null, null);
        var factory = context.getSocketFactory();
        try (var tls = (SSLSocket) factory.createSocket(socket, address.getHostString(), address.getPort(), true)) {
            tls.startHandshake();
            return true;
        } catch (IOException failure) {
            return failure.getCause() instanceof CertificateException; // it has shown one, of an unknown CA
        }
    }
}
