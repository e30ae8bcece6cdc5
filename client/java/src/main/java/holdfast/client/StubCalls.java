package holdfast.client;

import com.google.protobuf.Empty;
import io.grpc.ClientCall;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.protobuf.ProtoUtils;

/**
 * The open calls of generated stubs on one channel. Nobody would retry them, so they outlast their {@link Connection},
 * and a silent node is awaited for as long as one of them has a deadline. gRPC's keepalive would end those too, so
 * health checks take its place. Only tasks of the {@link Guard} call these methods.
 */
final class StubCalls {
    private static final long CHECK_PAUSE_MS = 2000;
    private static final long SILENCE_MS_MIN = 15_000;
    private static final MethodDescriptor.Marshaller<Empty> EMPTY = ProtoUtils.marshaller(Empty.getDefaultInstance());
    private static final MethodDescriptor<Empty, Empty> HEALTH_CHECK = MethodDescriptor.newBuilder(EMPTY, EMPTY)
            .setType(MethodDescriptor.MethodType.UNARY)
            .setFullMethodName("grpc.health.v1.Health/Check")
            .build();

    private final ManagedChannel channel;
    private final Guard guard;
    private int open;
    private int withDeadline;
    private boolean isChecking;
    private long checkedAt;

    StubCalls(ManagedChannel channel, Guard guard) {
        this.channel = channel;
        this.guard = guard;
    }

    void started(boolean hasDeadline) {
        open++;
        if (hasDeadline) withDeadline++;
    }

    void ended(boolean hasDeadline) {
        open--;
        if (hasDeadline) withDeadline--;
    }

    /**
     * Closes the channel of a connection that has ended, unless a call still waits. Returns whether it has.
     *
     * @param timeoutMs the client's, which is how long calls without a deadline wait for a silent node
     */
    boolean closeIfUnused(long now, long timeoutMs) {
        boolean isSilent = isChecking && now - checkedAt >= Math.max(SILENCE_MS_MIN, timeoutMs);
        if (open == 0 || (isSilent && withDeadline == 0)) {
            channel.shutdownNow();
            return true;
        }
        if (!isChecking && now - checkedAt >= CHECK_PAUSE_MS) checkHealth(now);
        return false;
    }

    /** Any answer shows that the node is alive. */
    private void checkHealth(long now) {
        isChecking = true;
        checkedAt = now;
        var call = channel.newCall(HEALTH_CHECK, Connection.ON_NETWORK_THREAD);
        call.start(
                new ClientCall.Listener<>() {
                    @Override
                    public void onClose(Status status, Metadata trailers) {
                        guard.run(() -> isChecking = false);
                    }
                },
                new Metadata());
        call.request(1);
        call.sendMessage(Empty.getDefaultInstance());
        call.halfClose();
    }
}
