package holdfast.client;

import com.google.protobuf.Message;
import holdfast.v1.CacheGrpc;
import holdfast.v1.CacheOuterClass.WatchRequest;
import holdfast.v1.ChangesGrpc;
import holdfast.v1.DevicesGrpc;
import holdfast.v1.GroupsGrpc;
import holdfast.v1.MirrorsGrpc;
import holdfast.v1.RolloutsGrpc;
import holdfast.v1.TablesGrpc;
import holdfast.v1.WatchGrpc;
import io.grpc.ClientCall;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import java.util.Set;

/** Gives the client's namespace to the requests of a stub that name none. */
final class NamespaceFiller<Q, R> extends SimpleForwardingClientCall<Q, R> {
    /** Those in which an absent namespace means "default". In the other services it means all. */
    private static final Set<String> SERVICES = Set.of(
            CacheGrpc.SERVICE_NAME,
            WatchGrpc.SERVICE_NAME,
            DevicesGrpc.SERVICE_NAME,
            ChangesGrpc.SERVICE_NAME,
            MirrorsGrpc.SERVICE_NAME,
            RolloutsGrpc.SERVICE_NAME,
            GroupsGrpc.SERVICE_NAME,
            TablesGrpc.SERVICE_NAME);

    private static final Metadata.Key<String> NAMESPACE =
            Metadata.Key.of("holdfast-namespace", Metadata.ASCII_STRING_MARSHALLER);

    private final String namespace;
    private boolean isNamedByMetadata;

    NamespaceFiller(ClientCall<Q, R> call, String namespace) {
        super(call);
        this.namespace = namespace;
    }

    static boolean appliesTo(MethodDescriptor<?, ?> method) {
        return method.getServiceName() != null && SERVICES.contains(method.getServiceName());
    }

    @Override
    public void start(Listener<R> listener, Metadata headers) {
        isNamedByMetadata = headers.containsKey(NAMESPACE);
        super.start(listener, headers);
    }

    @Override
    @SuppressWarnings("unchecked") // a message's builder builds the same type
    public void sendMessage(Q request) {
        if (!isNamedByMetadata && request instanceof Message message) super.sendMessage((Q) filled(message, namespace));
        else super.sendMessage(request);
    }

    /** The request, or a copy with the namespace. */
    static Message filled(Message request, String namespace) {
        if (request instanceof WatchRequest watch && !watch.hasStart()) return request;
        var own = request.getDescriptorForType().findFieldByName("namespace");
        if (own != null) {
            boolean isAbsent = "".equals(request.getField(own));
            return isAbsent ? request.toBuilder().setField(own, namespace).build() : request;
        }
        // Requests for one key have it in their Key, and a WatchRequest in its WatchStart.
        var field = request.getDescriptorForType().findFieldByName(request instanceof WatchRequest ? "start" : "key");
        if (field == null || !(request.getField(field) instanceof Message inner)) return request;
        return request.toBuilder().setField(field, filled(inner, namespace)).build();
    }
}
