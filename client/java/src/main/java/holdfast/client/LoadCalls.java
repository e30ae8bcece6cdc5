package holdfast.client;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheGrpc;
import holdfast.v1.CacheOuterClass.FillRequest;
import holdfast.v1.CacheOuterClass.Get;
import holdfast.v1.CacheOuterClass.LoadRequest;
import holdfast.v1.CacheOuterClass.LoadResponse;
import holdfast.v1.ChangesGrpc;
import holdfast.v1.ChangesOuterClass.ChangesWaitRequest;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/** The unary calls of a {@link LoadingCache}. A Load that waited in a key's queue would block the Fill that it awaits. */
final class LoadCalls {
    private LoadCalls() {}

    static final class Load extends UnaryCall<LoadResponse> {
        private final LoadRequest.Builder request;
        private final Consumer<String> giveUp;

        /** @param giveUp takes the ticket of a claim that arrives after its caller has left, and may block */
        Load(ByteString key, LoadRequest.Builder request, Consumer<String> giveUp) {
            super(key);
            this.giveUp = giveUp;
            this.request = request.clone();
            skipsOrder = true;
        }

        @Override
        String name() {
            return "load";
        }

        @Override
        Get freshness() {
            return Options.LINEARIZABLE.get();
        }

        @Override
        void send(UnaryAttempt attempt) {
            request.getKeyBuilder().setNamespace(attempt.namespace()).setKey(key);
            Consumer<LoadResponse> take = response -> {
                attempt.learn(response.getHeader());
                result = response;
                attempt.succeed();
            };
            attempt.start(CacheGrpc.getLoadMethod(), request.build(), take, this::takeLate);
        }

        /** Others would wait for the claim until it expires. */
        private void takeLate(LoadResponse response) {
            boolean isClaim = !request.getWithoutClaim() && response.getState() == LoadResponse.State.STATE_LOAD;
            if (isClaim && !response.getTicket().isEmpty())
                Threads.BACKGROUND.execute(() -> giveUp.accept(response.getTicket()));
        }
    }

    /** Its result is whether the node has stored the value, or has renewed the ticket. */
    static final class Fill extends UnaryCall<Boolean> {
        /** Ends the caller's wait during an outage. The call goes on, because other callers wait for it. */
        final CompletableFuture<Boolean> abandoned = new CompletableFuture<>();

        private final FillRequest.Builder request;

        Fill(ByteString key, String ticket, FillRequest.Builder request) {
            super(key);
            this.request = request.setTicket(ticket);
        }

        @Override
        String name() {
            return "fill";
        }

        @Override
        Get freshness() {
            return null;
        }

        @Override
        boolean needsIdentity() {
            return false;
        }

        @Override
        int size() {
            return key.size() + request.getValue().size();
        }

        /** The calls that have reached the limit may be waiting for this one. */
        @Override
        boolean isUrgent() {
            return true;
        }

        @Override
        boolean continueWithoutCaller() {
            abandoned.complete(false);
            return true;
        }

        @Override
        void send(UnaryAttempt attempt) {
            request.getKeyBuilder().setNamespace(attempt.namespace()).setKey(key);
            attempt.start(CacheGrpc.getFillMethod(), request.build(), response -> {
                attempt.learn(response.getHeader());
                result = response.getStored();
                attempt.succeed();
            });
        }
    }

    /** Fails with UNKNOWN_CONSUMER unless a write-behind job stores the key. */
    static final class JobCheck extends UnaryCall<Void> {
        private final WriteBehindPrefixes announced;

        JobCheck(ByteString key, WriteBehindPrefixes announced) {
            super(key);
            this.announced = announced;
        }

        @Override
        String name() {
            return "wait";
        }

        @Override
        Get freshness() {
            return Options.LINEARIZABLE.get();
        }

        @Override
        void send(UnaryAttempt attempt) {
            if (announced.covers(key)) { // The client has connected meanwhile.
                attempt.succeed();
                return;
            }
            var request = ChangesWaitRequest.newBuilder()
                    .setNamespace(attempt.namespace())
                    .setKey(key);
            attempt.start(ChangesGrpc.getWaitMethod(), request.build(), response -> attempt.succeed());
        }
    }
}
