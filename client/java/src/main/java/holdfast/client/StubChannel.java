package holdfast.client;

import static holdfast.v1.Types.Reason.REASON_PERMISSION_DENIED;
import static holdfast.v1.Types.Reason.REASON_UNAUTHENTICATED;

import holdfast.v1.Types;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;

/** The channel for generated stubs. Each call goes to a node whose stream is alive. */
final class StubChannel extends Channel {
    private final Pipeline pipeline;

    StubChannel(Pipeline pipeline) {
        this.pipeline = pipeline;
    }

    @Override
    public <Q, R> ClientCall<Q, R> newCall(MethodDescriptor<Q, R> method, CallOptions options) {
        try {
            var call = liveChannel().newCall(method, options);
            return NamespaceFiller.appliesTo(method) ? new NamespaceFiller<>(call, pipeline.namespace) : call;
        } catch (HoldfastException error) {
            // The node has refused the stream as it would refuse this call, and a stub expects that as a status.
            if (error.reason() == REASON_UNAUTHENTICATED) return new Refused<>(Status.UNAUTHENTICATED, error.details());
            if (error.reason() == REASON_PERMISSION_DENIED)
                return new Refused<>(Status.PERMISSION_DENIED, error.details());
            throw error;
        }
    }

    @Override
    public String authority() {
        return liveChannel().authority();
    }

    private Channel liveChannel() {
        return pipeline.call(new ConnectionCall()).channel;
    }

    /** A call that fails when it starts. */
    private static final class Refused<Q, R> extends ClientCall<Q, R> {
        private final Status status;
        private final Types.Error details;

        Refused(Status status, Types.Error details) {
            this.status = status;
            this.details = details;
        }

        @Override
        public void start(Listener<R> listener, Metadata headers) {
            var trailers = new Metadata();
            trailers.put(Failures.DETAILS, details);
            listener.onClose(status.withDescription(details.getMessage()), trailers);
        }

        @Override
        public void request(int count) {}

        @Override
        public void cancel(String message, Throwable cause) {}

        @Override
        public void halfClose() {}

        @Override
        public void sendMessage(Q message) {}
    }
}
