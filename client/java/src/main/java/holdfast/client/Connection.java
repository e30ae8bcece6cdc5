package holdfast.client;

import static holdfast.v1.Types.Reason.REASON_DEADLINE;
import static holdfast.v1.Types.Reason.REASON_STOPPED;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.protobuf.ByteString;
import holdfast.client.Liveness.Expectation;
import holdfast.v1.CacheGrpc;
import holdfast.v1.CacheOuterClass.Answers;
import holdfast.v1.CacheOuterClass.StreamRequest;
import holdfast.v1.CacheOuterClass.StreamResponse;
import holdfast.v1.CacheOuterClass.Welcome;
import holdfast.v1.Types;
import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.ConnectivityState;
import io.grpc.Context;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;

/**
 * One channel to a node, with its stream. The stream shows whether the node is alive, so the client's other calls on
 * the channel end with it. Only tasks of the {@link Guard} call these methods.
 */
final class Connection {
    /** Responses are handled on the network thread, which saves a change of threads. */
    static final CallOptions ON_NETWORK_THREAD = CallOptions.DEFAULT.withExecutor(Runnable::run);

    private static final StreamRequest PING =
            StreamRequest.newBuilder().setPing(true).build();
    private static final long AVOID_MS = 2000;
    private static final long PROBE_MS = 60_000;
    private static final int HANDSHAKE_ROUND_TRIPS = 2; // at least; TLS needs more

    /** What happens to a connection. */
    interface Events {
        void welcomed(Connection connection, Welcome welcome);

        void answered(Connection connection, Answers answers, long now);

        /** The response names the prefixes of write-behind, or says that a rate limit holds up results. */
        void announced(StreamResponse response);

        /** The node or a proxy takes no more calls on it. */
        void saidGoodbye(Connection connection);

        void ended(Connection connection, Types.Error why);
    }

    final Link link;
    final ManagedChannel channel;
    final StubCalls stubCalls;
    /** The API token with which the stream was opened. */
    final String apiToken;

    final Outbox direct = new Outbox(false);
    final Outbox forwarded = new Outbox(true);
    final long openedAt = Clock.nowMs();

    /** Null until the node has welcomed the client. */
    Window window;

    int node;
    boolean takesTraces;
    /** It gets no new calls, and is closed when the others have their results. */
    boolean isRetired;
    /** Why it has ended. Null: it has not. */
    Types.Error ending;
    /** It has ended because the node was silent. */
    boolean wasSilent;

    private final Guard guard;
    private final Events events;
    private final Set<ClientCall<?, ?>> unaryCalls = new HashSet<>();
    private final Set<ClientCall<?, ?>> watches = new HashSet<>();
    private ClientCall<StreamRequest, StreamResponse> stream;
    private Liveness liveness;
    private long avoidedUntil;
    private long probedUntil;

    Connection(Link link, ManagedChannel channel, String apiToken, Guard guard, Events events) {
        this.link = link;
        this.channel = channel;
        stubCalls = new StubCalls(channel, guard);
        this.apiToken = apiToken;
        this.guard = guard;
        this.events = events;
    }

    void open(ByteString session) {
        stream = newCall(CacheGrpc.getStreamMethod(), ON_NETWORK_THREAD);
        stream.start(new StreamListener(), new Metadata());
        stream.request(1);
        var hello = StreamRequest.newBuilder();
        hello.getHelloBuilder().setSession(session).setClient("holdfast-java");
        stream.sendMessage(hello.build());
    }

    void send(StreamRequest frame) {
        stream.sendMessage(frame);
    }

    /** Makes a unary call. One of the two consumers runs later, as a task of the guard. */
    <Q, R> void call(
            MethodDescriptor<Q, R> method,
            Q request,
            Map<String, String> headers,
            long timeoutMs,
            Consumer<R> onResponse,
            Consumer<Types.Error> onFailure) {
        var call = newCall(method, ON_NETWORK_THREAD.withDeadlineAfter(timeoutMs, MILLISECONDS));
        unaryCalls.add(call);
        var metadata = new Metadata();
        headers.forEach((name, value) -> metadata.put(Metadata.Key.of(name, Metadata.ASCII_STRING_MARSHALLER), value));
        call.start(new UnaryListener<>(call, onResponse, onFailure), metadata);
        call.request(1);
        call.sendMessage(request);
        call.halfClose();
    }

    /** Ties a watch to this connection: it is cancelled when the node is given up. */
    void adopt(ClientCall<?, ?> watch) {
        if (ending == null) watches.add(watch);
        else watch.cancel(ending.getMessage(), null);
    }

    void disown(ClientCall<?, ?> watch) {
        watches.remove(watch);
    }

    /** Pings the node for a while even if it owes nothing, because a stub's calls go to it. */
    void probe() {
        probedUntil = Clock.nowMs() + PROBE_MS;
    }

    /** Makes calls prefer other nodes for a while. */
    void avoid() {
        avoidedUntil = Clock.nowMs() + AVOID_MS;
    }

    boolean isAvoided(long now) {
        return now < avoidedUntil;
    }

    /** An operation was answered after this time. */
    void measured(long elapsedMs) {
        liveness.measured(elapsedMs);
    }

    boolean owesResults() {
        return !window.isEmpty() || !unaryCalls.isEmpty();
    }

    /** @param excusesSilence as when this process has not run since the last check */
    void check(long now, boolean excusesSilence) {
        if (window == null) {
            long waitedMs = now - openedAt;
            if (waitedMs > link.connectTimeoutMs()) giveUp("no answer for " + waitedMs + " ms");
            return;
        }
        if (excusesSilence) liveness.excuse(now);
        direct.dropEnded();
        forwarded.dropEnded();
        var action = liveness.check(now, expectation(now), window.silentBytes());
        if (action == Liveness.Action.GIVE_UP) giveUp("the node does not answer pings");
        else if (window.isOverdue(now)) giveUp("the node has not answered an operation");
        else if (isRetired && !owesResults()) end(Failures.unknown(REASON_STOPPED, "the connection was replaced"));
        else if (action == Liveness.Action.PING) send(PING);
    }

    /** Ends the client's calls on the channel. Those of generated stubs may finish. */
    void end(Types.Error why) {
        if (ending != null) return;
        ending = why;
        stream.cancel(why.getMessage(), null);
        List.copyOf(unaryCalls).forEach(call -> call.cancel(why.getMessage(), null));
        List.copyOf(watches).forEach(call -> call.cancel(why.getMessage(), null));
        events.ended(this, why);
    }

    /** The failure of the attempts that had no result when the connection ended, whatever the node has said of it. */
    Types.Error loss() {
        var message = "the connection to " + link + " is lost: " + ending.getMessage();
        return Failures.unknown(wasSilent ? REASON_DEADLINE : REASON_STOPPED, message);
    }

    private void giveUp(String why) {
        wasSilent = true;
        end(Failures.unknown(REASON_DEADLINE, why));
    }

    private Expectation expectation(long now) {
        if (owesResults()) return Expectation.RESULTS;
        return watches.isEmpty() && now >= probedUntil ? Expectation.NOTHING : Expectation.PRESENCE;
    }

    /** The task may run on a caller's thread, whose context must not cancel a call that others share. */
    private <Q, R> ClientCall<Q, R> newCall(MethodDescriptor<Q, R> method, CallOptions options) {
        var callers = Context.ROOT.attach();
        try {
            return channel.newCall(method, options);
        } finally {
            Context.ROOT.detach(callers);
        }
    }

    private void receive(StreamResponse response) {
        if (ending != null) return;
        long now = Clock.nowMs();
        if (window == null) {
            if (response.hasWelcome()) welcome(response.getWelcome(), now);
            return;
        }
        liveness.heard(now, response.getPong());
        if (response.hasStored() || response.getThrottled()) events.announced(response);
        for (var answers : response.getAnswersList()) events.answered(this, answers, now);
        if (response.getGoodbye()) events.saidGoodbye(this);
    }

    private void welcome(Welcome welcome, long now) {
        node = welcome.getNode();
        takesTraces = welcome.getTakesTraces();
        liveness = new Liveness(now, (now - openedAt) / HANDSHAKE_ROUND_TRIPS, link.silences);
        window = new Window(welcome.getFramesInFlightMax(), liveness.roundTripMs());
        // After a proxy's GOAWAY the stream would still work, but no other call would.
        channel.notifyWhenStateChanged(ConnectivityState.READY, () -> guard.run(() -> events.saidGoodbye(this)));
        events.welcomed(this, welcome);
    }

    private final class StreamListener extends ClientCall.Listener<StreamResponse> {
        @Override
        public void onMessage(StreamResponse response) {
            guard.run(() -> receive(response));
            stream.request(1);
        }

        @Override
        public void onClose(Status status, Metadata trailers) {
            guard.run(() -> end(Failures.of(status, trailers)));
        }
    }

    private final class UnaryListener<R> extends ClientCall.Listener<R> {
        private final ClientCall<?, R> call;
        private final Consumer<R> onResponse;
        private final Consumer<Types.Error> onFailure;
        private final long sentAt = Clock.nowMs();
        private R response;

        UnaryListener(ClientCall<?, R> call, Consumer<R> onResponse, Consumer<Types.Error> onFailure) {
            this.call = call;
            this.onResponse = onResponse;
            this.onFailure = onFailure;
        }

        @Override
        public void onMessage(R message) {
            response = message;
        }

        @Override
        public void onClose(Status status, Metadata trailers) {
            guard.run(() -> {
                unaryCalls.remove(call);
                if (status.isOk() && response != null) {
                    measured(Clock.nowMs() - sentAt);
                    onResponse.accept(response);
                } else {
                    boolean isLost = ending != null && !trailers.containsKey(Failures.DETAILS);
                    onFailure.accept(isLost ? loss() : Failures.of(status, trailers));
                }
            });
        }
    }
}
