package holdfast.client;

import static holdfast.v1.Types.Reason.REASON_DEADLINE;
import static holdfast.v1.Types.Reason.REASON_PERMISSION_DENIED;
import static holdfast.v1.Types.Reason.REASON_UNAUTHENTICATED;

import holdfast.v1.Types;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.Context;
import io.grpc.Deadline;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.ForwardingClientCallListener.SimpleForwardingClientCallListener;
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
        var deadline = deadlineOf(options);
        try {
            var connection = pipeline.awaitConnection(deadline);
            var call =
                    new Counted<>(connection.channel.newCall(method, options), connection.stubCalls, deadline != null);
            return NamespaceFiller.appliesTo(method) ? new NamespaceFiller<>(call, pipeline.namespace) : call;
        } catch (HoldfastException error) {
            // The node has refused the stream as it would refuse this call, and a stub expects that as a status.
            if (error.reason() == REASON_UNAUTHENTICATED) return new Refused<>(Status.UNAUTHENTICATED, error.details());
            if (error.reason() == REASON_PERMISSION_DENIED)
                return new Refused<>(Status.PERMISSION_DENIED, error.details());
            if (Failures.isUnimplemented(error.details())) return new Refused<>(Status.UNIMPLEMENTED, error.details());
            if (error.reason() == REASON_DEADLINE && deadline != null)
                return new Refused<>(Status.DEADLINE_EXCEEDED, error.details());
            throw error;
        }
    }

    @Override
    public String authority() {
        return pipeline.awaitConnection(null).channel.authority();
    }

    /** The earlier one of the call and of the caller's context, or null. */
    private static Deadline deadlineOf(CallOptions options) {
        var own = options.getDeadline();
        var inherited = Context.current().getDeadline();
        if (own == null) return inherited;
        return inherited == null ? own : own.minimum(inherited);
    }

    /** A call that keeps its channel open while it runs. */
    private final class Counted<Q, R> extends SimpleForwardingClientCall<Q, R> {
        private final StubCalls calls;
        private final boolean hasDeadline;

        Counted(ClientCall<Q, R> call, StubCalls calls, boolean hasDeadline) {
            super(call);
            this.calls = calls;
            this.hasDeadline = hasDeadline;
        }

        @Override
        public void start(Listener<R> listener, Metadata headers) {
            pipeline.guard.run(() -> calls.started(hasDeadline));
            var counting = new SimpleForwardingClientCallListener<R>(listener) {
                @Override
                public void onClose(Status status, Metadata trailers) {
                    pipeline.guard.run(() -> calls.ended(hasDeadline));
                    super.onClose(status, trailers);
                }
            };
            super.start(counting, headers);
        }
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
