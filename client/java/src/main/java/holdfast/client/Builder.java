package holdfast.client;

import static holdfast.client.Options.require;

import io.grpc.*;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import java.util.regex.Pattern;

/** Where the cluster is and who calls. The defaults are the variables HOLDFAST_*. */
public final class Builder {
    private static final Pattern ENDPOINT =
            Pattern.compile("(?i)(?:(?:http|grpc)(s)?://)?([\\w.-]+|\\[[\\w:.%]+]):([1-9]\\d{0,4})/?");
    private static final Pattern TOKEN = Pattern.compile("\\x{FEFF}?\\s*(?:Bearer )?(holdfast_\\w+)\\s*");
    private String endpoints = Objects.requireNonNullElse(variable("ENDPOINTS"), "127.0.0.1:7400");
    private String namespace = "default";
    private long timeoutMs = 5000;
    private long firstTimeoutMs = 20_000; // a new JVM with little CPU loads Netty's classes for seconds
    private Tls tls = Tls.fromEnvironment();
    private Callable<String> token;

    /** PEM files, and the name in the nodes' certificates if it is not the endpoint's host. Each may be null. */
    public record Tls(Path ca, Path cert, Path key, String serverName) {
        public static final Tls SYSTEM = new Tls(null, null, null, null);

        private static Tls fromEnvironment() {
            var found = new Tls(file("TLS_CA"), file("TLS_CERT"), file("TLS_KEY"), variable("TLS_SERVER_NAME"));
            return found.equals(SYSTEM) ? null : found;
        }

        private ChannelCredentials load() throws IOException {
            require(key == null || cert != null, "a key needs its certificate");
            var files = TlsChannelCredentials.newBuilder();
            if (ca != null) files.trustManager(ca.toFile());
            if (cert != null) files.keyManager(cert.toFile(), (key == null ? cert : key).toFile());
            Grpc.newChannelBuilder("unused", files.build()); // only this parses the files
            return files.build();
        }
    }

    Builder() {}

    /** HOST:PORT of each node, or one name for all. An argument may have several, with commas. */
    public Builder endpoints(String... endpoints) {
        this.endpoints = String.join(",", endpoints);
        return this;
    }

    public Builder namespace(String namespace) {
        require(!namespace.isEmpty(), "the namespace is empty: name one, or leave it out");
        this.namespace = namespace;
        return this;
    }

    /** For all attempts of one request or page together. Default: 5 s, but 20 s until the first answer. */
    public Builder timeout(Duration timeout) {
        timeoutMs = Options.millis("timeout", timeout, 1, Duration.ofMinutes(5));
        firstTimeoutMs = timeoutMs;
        return this;
    }

    /** Null: TLS only if an endpoint begins with https://. */
    public Builder tls(Tls tls) {
        this.tls = tls;
        return this;
    }

    /** Asked for each call, as in {@code () -> Files.readString(path)}. While it fails, the last token stays. */
    public Builder apiToken(Callable<String> token) {
        this.token = Objects.requireNonNull(token);
        return this;
    }

    /** Returns at once: each call waits for a node within its own timeout. */
    public Holdfast<String, String> connect() {
        return connect(Codec.UTF8, Codec.UTF8);
    }

    public <K, V> Holdfast<K, V> connect(Codec<K> keys, Codec<V> values) {
        var addresses = new ArrayList<InetSocketAddress>();
        var files = tls;
        for (var endpoint : endpoints.strip().split("[,\\s]+")) {
            var parts = ENDPOINT.matcher(endpoint);
            require(
                    parts.matches(),
                    "the endpoint \"%s\" is not HOST:PORT",
                    endpoint.replaceAll(".*@|holdfast_\\w+", "..."));
            addresses.add(InetSocketAddress.createUnresolved(parts.group(2), Integer.parseInt(parts.group(3))));
            if (files == null && parts.group(1) != null) files = Tls.SYSTEM;
        }
        require(!addresses.isEmpty(), "give at least one endpoint as HOST:PORT");
        require(files != null || token == null, "an API token is only sent over TLS: give the CA file too");
        var nodes = files == null
                ? new Nodes(addresses, null, InsecureChannelCredentials::create)
                : new Nodes(addresses, files.serverName(), credentials(files));
        return new Holdfast<>(new Session(nodes, timeoutMs, firstTimeoutMs), namespace, keys, values);
    }

    private Supplier<ChannelCredentials> credentials(Tls files) {
        var channel = reloaded("TLS", files::load);
        var text = variable("TOKEN");
        if (token == null && text == null && file("TOKEN_FILE") == null) return channel;
        Callable<String> source =
                token != null ? token : () -> text != null ? text : Files.readString(file("TOKEN_FILE"));
        var bearer = reloaded("the API token", () -> {
            var word = TOKEN.matcher(source.call());
            require(word.matches(), "it is not one word, as `holdfast token create` prints it");
            return "Bearer " + word.group(1);
        });
        return () -> CompositeChannelCredentials.create(channel.get(), new CallCredentials() {
            @Override
            public void applyRequestMetadata(RequestInfo call, Executor executor, MetadataApplier applier) {
                var metadata = new Metadata();
                metadata.put(Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER), bearer.get());
                applier.apply(metadata);
            }
        });
    }

    /** Loads now and for each use. While a file is being replaced, its last good content stays. */
    private static <T> Supplier<T> reloaded(String name, Callable<T> load) {
        var last = new AtomicReference<T>();
        Supplier<T> reload = () -> {
            try {
                last.set(load.call());
            } catch (Exception problem) {
                var withoutSecrets = problem.toString().replaceAll("(?s)-----BEGIN.*|holdfast_\\w{30,}", "...");
                require(last.get() != null, "%s cannot be used: %s", name, withoutSecrets);
            }
            return last.get();
        };
        reload.get();
        return reload;
    }

    private static String variable(String name) {
        var value = System.getenv("HOLDFAST_" + name);
        return "".equals(value) ? null : value;
    }

    private static Path file(String name) {
        return variable(name) == null ? null : Path.of(variable(name));
    }
}
