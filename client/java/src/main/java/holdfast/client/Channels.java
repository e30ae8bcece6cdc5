package holdfast.client;

import io.grpc.Attributes;
import io.grpc.CallCredentials;
import io.grpc.CompositeChannelCredentials;
import io.grpc.Grpc;
import io.grpc.LoadBalancerProvider;
import io.grpc.LoadBalancerRegistry;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.NameResolverProvider;
import io.grpc.NameResolverRegistry;
import io.grpc.Status;
import java.net.InetSocketAddress;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicReference;

/** Opens gRPC channels, each for one connection to one address. */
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
        var pinned = CompositeChannelCredentials.create(credentials.forChannel(), new SingleConnection());
        return Grpc.newChannelBuilderForAddress(host, address.getPort(), pinned)
                .overrideAuthority(credentials.authority(endpoint))
                .proxyDetector(target -> null) // https.proxyHost is meant for the web
                .disableRetry()
                .disableServiceConfigLookUp()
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

    /**
     * Refuses the calls on a connection that gRPC has opened again by itself. By then the address may lead to another
     * cluster, and only a new {@link Connection} would check that. gRPC asks credentials before it sends each call.
     */
    private static final class SingleConnection extends CallCredentials {
        private final AtomicReference<Attributes> first = new AtomicReference<>();

        @Override
        public void applyRequestMetadata(RequestInfo request, Executor executor, MetadataApplier applier) {
            var connection = request.getTransportAttrs();
            if (first.compareAndSet(null, connection) || first.get() == connection) applier.apply(new Metadata());
            else applier.fail(Status.UNAVAILABLE.withDescription("the connection was closed before the call was sent"));
        }
    }
}
