package holdfast.client;

import static holdfast.client.Options.require;
import static java.nio.charset.StandardCharsets.ISO_8859_1;

import io.grpc.CallCredentials;
import io.grpc.ChannelCredentials;
import io.grpc.CompositeChannelCredentials;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.Metadata;
import io.grpc.TlsChannelCredentials;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import java.util.regex.Pattern;

/** Certificates and the API token. They are read again for each use, so its methods may block. */
final class Credentials {
    private static final Pattern TOKEN = Pattern.compile("\\x{FEFF}?\\s*(?:Bearer )?(holdfast_\\w+)\\s*");
    private static final Pattern SECRET = Pattern.compile("(?s)-----BEGIN.*|holdfast_\\w{30,}");
    private static final Metadata.Key<String> AUTHORIZATION =
            Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);

    private final Builder.Tls tls;
    private final Supplier<ChannelCredentials> transport;
    private final Supplier<String> apiToken;

    /**
     * Throws IllegalArgumentException if a file or the token cannot be used.
     *
     * @param tls null: plaintext
     * @param tokenSource null: no API token
     */
    Credentials(Builder.Tls tls, Callable<String> tokenSource) {
        this.tls = tls;
        transport = tls == null ? InsecureChannelCredentials::create : reloaded("TLS", () -> load(tls));
        apiToken = tokenSource == null ? null : reloaded("the API token", () -> tokenIn(tokenSource.call()));
    }

    boolean hasTls() {
        return tls != null;
    }

    boolean hasApiToken() {
        return apiToken != null;
    }

    /** The present API token; empty if the client has none. */
    String apiToken() {
        return hasApiToken() ? apiToken.get() : "";
    }

    /** The name and port that a node at this endpoint must have a certificate for. */
    String authority(Endpoint endpoint) {
        var host = tls == null || tls.serverName() == null ? endpoint.host() : tls.serverName();
        return host + ":" + endpoint.port();
    }

    ChannelCredentials forChannel() {
        if (!hasApiToken()) return transport.get();
        return CompositeChannelCredentials.create(transport.get(), new CallCredentials() {
            @Override
            public void applyRequestMetadata(RequestInfo call, Executor executor, MetadataApplier applier) {
                // The call's executor may be the network thread, and the token's source is the user's code.
                Threads.BACKGROUND.execute(() -> {
                    var metadata = new Metadata();
                    metadata.put(AUTHORIZATION, "Bearer " + apiToken.get());
                    applier.apply(metadata);
                });
            }
        });
    }

    private static String tokenIn(String text) {
        var word = TOKEN.matcher(text);
        require(word.matches(), "it is not one word, as `holdfast token create` prints it");
        return word.group(1);
    }

    private static ChannelCredentials load(Builder.Tls tls) throws IOException {
        require(tls.key() == null || tls.cert() != null, "a key needs its certificate");
        var files = TlsChannelCredentials.newBuilder();
        if (tls.ca() != null) files.trustManager(tls.ca().toFile());
        if (tls.cert() != null) {
            var pem = Files.readString(Objects.requireNonNullElse(tls.key(), tls.cert()), ISO_8859_1);
            var key = PrivateKeys.toPkcs8(pem).getBytes(ISO_8859_1);
            files.keyManager(new ByteArrayInputStream(Files.readAllBytes(tls.cert())), new ByteArrayInputStream(key));
        }
        var credentials = files.build();
        Grpc.newChannelBuilder("unused", credentials); // only this parses the files
        return credentials;
    }

    /** Loads now and for each use. While a file is being replaced, its last good content stays. */
    private static <T> Supplier<T> reloaded(String name, Callable<T> load) {
        var last = new AtomicReference<T>();
        Supplier<T> reload = () -> {
            try {
                last.set(load.call());
            } catch (Exception problem) {
                var withoutSecrets = SECRET.matcher(problem.toString()).replaceAll("...");
                require(last.get() != null, "%s cannot be used: %s", name, withoutSecrets);
            }
            return last.get();
        };
        reload.get();
        return reload;
    }
}
