package holdfast.client;

import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.Grpc;
import io.grpc.LoadBalancerProvider;
import io.grpc.LoadBalancerRegistry;
import io.grpc.ManagedChannel;
import io.grpc.NameResolverProvider;
import io.grpc.NameResolverRegistry;
import java.net.InetSocketAddress;

/** Opens gRPC channels, each to one address. */
final class Channels {
    private static final int RESPONSE_BYTES_MAX = 32 << 20; // a transaction may read 16 MiB

    private Channels() {}

    /**
     * Registers the two providers of gRPC that every channel needs, if they are missing. Several of gRPC's jars have
     * service files of the same name, and a fat jar that does not merge them keeps only one.
     */
    static synchronized void registerProviders() {
        var resolvers = NameResolverRegistry.getDefaultRegistry();
        if (resolvers.getProviderForScheme("dns") == null) {
            resolvers.register(provider("io.grpc.internal.DnsNameResolverProvider", NameResolverProvider.class));
        }
        var balancers = LoadBalancerRegistry.getDefaultRegistry();
        if (balancers.getProvider("pick_first") == null) {
            balancers.register(provider("io.grpc.internal.PickFirstLoadBalancerProvider", LoadBalancerProvider.class));
        }
    }

    /** Loads gRPC's classes, which can take longer than the timeout of the first call. It connects to nothing. */
    static void warmUp(Credentials credentials) {
        Grpc.newChannelBuilder("unused", credentials.forChannel()).build().shutdown();
    }

    /** Reads the certificates, so it may block. */
    static ManagedChannel open(InetSocketAddress address, Endpoint endpoint, Credentials credentials) {
        var host = address.getAddress().getHostAddress();
        return Grpc.newChannelBuilderForAddress(host, address.getPort(), credentials.forChannel())
                .overrideAuthority(credentials.authority(endpoint))
                .proxyDetector(target -> null) // https.proxyHost is meant for the web
                .disableRetry()
                .disableServiceConfigLookUp()
                .keepAliveTime(10, SECONDS)
                .keepAliveTimeout(5, SECONDS)
                .maxInboundMessageSize(RESPONSE_BYTES_MAX)
                .build();
    }

    private static <T> T provider(String name, Class<T> type) {
        try {
            return Class.forName(name).asSubclass(type).getConstructor().newInstance();
        } catch (ReflectiveOperationException missing) {
            throw new IllegalStateException(name + " is missing: add io.grpc:grpc-core to the class path", missing);
        }
    }
}
