import com.google.protobuf.ByteString;
import com.google.protobuf.Descriptors.FieldDescriptor;
import com.google.protobuf.Message;
import holdfast.v1.CacheGrpc;
import holdfast.v1.CacheGrpc.CacheBlockingStub;
import holdfast.v1.CacheOuterClass.*;
import holdfast.v1.Types;
import holdfast.v1.WatchGrpc;
import io.grpc.*;
import io.grpc.protobuf.ProtoUtils;
import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.security.SecureRandom;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.Consumer;

/** A small client for Holdfast. Copy this file into your program, beside the classes that protoc generates. */
public final class Holdfast implements AutoCloseable {
  /** Calls go to all nodes in turn and are repeated, which is safe because every write has a request id. */
  private static final Map<String, ?> CONFIG = Map.of(
      "loadBalancingConfig", List.of(Map.of("round_robin", Map.of())),
      "methodConfig", List.of(Map.of(
          "name", List.of(Map.of("service", "holdfast.v1.Cache")),
          "retryPolicy", Map.of("maxAttempts", 5.0, "initialBackoff", "0.1s", "maxBackoff", "1s",
              "backoffMultiplier", 2.0, "retryableStatusCodes", List.of("UNAVAILABLE", "ABORTED", "UNKNOWN")))));
  private static final Metadata.Key<Types.Error> WHY =
      Metadata.Key.of("holdfast-error-bin", ProtoUtils.metadataMarshaller(Types.Error.getDefaultInstance()));
  private static final long REPEATS_MS = 60_000; // a write takes effect within this time or never
  private static final long PAUSE_MS = 200; // before a watch is started again
  private static final Set<Status.Code> FINAL = EnumSet.of( // for a watch
      Status.Code.INVALID_ARGUMENT, Status.Code.NOT_FOUND, Status.Code.UNAUTHENTICATED, Status.Code.PERMISSION_DENIED);

  private final ManagedChannel channel;
  private final ByteString session;
  private final long clock; // the cluster's time less ours
  private final SortedSet<Long> waiting = new TreeSet<>(); // the sequences of writes without an answer
  private long next = 1; // the sequence of the next write

  /** endpoints: "HOST:PORT,HOST:PORT,...", all nodes of the cluster. */
  public Holdfast(String endpoints) {
    NameResolverRegistry.getDefaultRegistry().register(new Nodes());
    channel = Grpc.newChannelBuilder("holdfast:///" + endpoints.replace(" ", ""), credentials())
        .defaultServiceConfig(CONFIG).intercept(new Once())
        .keepAliveTime(10, TimeUnit.SECONDS).keepAliveTimeout(1, TimeUnit.SECONDS) // for a node that hangs
        .build();
    byte[] random = new byte[16];
    new SecureRandom().nextBytes(random);
    session = ByteString.copyFrom(random);
    GetResponse got = cache().get(GetRequest.newBuilder().setKey(key("any key, to learn the time")).build());
    clock = got.getHeader().getStampMs() - System.currentTimeMillis();
  }

  /** TLS with the files that HOLDFAST_TLS_CA, _CERT and _KEY name. Plaintext if none is set. */
  private static ChannelCredentials credentials() {
    String ca = System.getenv().getOrDefault("HOLDFAST_TLS_CA", "");
    String cert = System.getenv().getOrDefault("HOLDFAST_TLS_CERT", "");
    String key = System.getenv().getOrDefault("HOLDFAST_TLS_KEY", "");
    if ((ca + cert + key).isEmpty()) return InsecureChannelCredentials.create();
    TlsChannelCredentials.Builder tls = TlsChannelCredentials.newBuilder();
    try {
      if (!ca.isEmpty()) tls.trustManager(new File(ca));
      if (!(cert + key).isEmpty()) tls.keyManager(new File(cert), new File(key));
    } catch (IOException unreadable) {
      throw new UncheckedIOException(unreadable);
    }
    return tls.build();
  }

  /** For one call: a deadline is a point in time. */
  public CacheBlockingStub cache() {
    return CacheGrpc.newBlockingStub(channel).withDeadlineAfter(10, TimeUnit.SECONDS);
  }

  /** A key of the namespace "default". */
  public static Key key(String name) {
    return Key.newBuilder().setKeyText(name).build();
  }

  /** Reason, outcome and message of a failed call. Null: the connection failed. */
  public static Types.Error why(StatusRuntimeException failure) {
    return failure.getTrailers() == null ? null : failure.getTrailers().get(WHY);
  }

  /** Ends all calls. Interrupt the threads of watches first. */
  @Override
  public void close() {
    channel.shutdownNow();
  }

  /**
   * Reports all keys with a prefix and then each change once, also when nodes fail. If a response has `start_over`, forget
   * the keys that you have: all follow again. Throws when its thread is interrupted or the request is refused.
   */
  public void watch(String namespace, String prefix, Consumer<WatchPrefixResponse> apply) throws InterruptedException {
    WatchPrefixRequest.Builder request =
        WatchPrefixRequest.newBuilder().setNamespace(namespace).setPrefixText(prefix).setOrSnapshot(true);
    while (true) {
      Context.CancellableContext context = Context.current().withCancellation(); // ends the call if `apply` throws
      try {
        context.run(() -> WatchGrpc.newBlockingStub(channel).watchPrefix(request.build()).forEachRemaining(response -> {
          apply.accept(response);
          request.setPoint(response.getPoint());
        }));
      } catch (StatusRuntimeException failure) {
        if (FINAL.contains(failure.getStatus().getCode())) throw failure;
      } finally {
        context.cancel(null);
      }
      Thread.sleep(PAUSE_MS);
    }
  }

  private synchronized RequestId begin(int rows) {
    long sequence = next;
    next += Math.max(1, rows); // each row of a PutMany has its own
    waiting.add(sequence);
    return RequestId.newBuilder().setSession(session).setSequence(sequence).setAnsweredBelow(waiting.first())
        .setNotAfterMs(System.currentTimeMillis() + clock + REPEATS_MS).build();
  }

  private synchronized void end(RequestId id) {
    waiting.remove(id.getSequence());
  }

  /** Gives every write a request id. With it the write takes effect once, however often gRPC sends it. */
  private final class Once implements ClientInterceptor {
    @Override
    public <Q, A> ClientCall<Q, A> interceptCall(MethodDescriptor<Q, A> method, CallOptions options, Channel nodes) {
      return new ForwardingClientCall.SimpleForwardingClientCall<Q, A>(nodes.newCall(method, options)) {
        private final CompletableFuture<Void> closed = new CompletableFuture<>();

        @Override
        public void start(Listener<A> listener, Metadata headers) {
          super.start(new ForwardingClientCallListener.SimpleForwardingClientCallListener<A>(listener) {
            @Override
            public void onClose(Status status, Metadata trailers) {
              closed.complete(null);
              super.onClose(status, trailers);
            }
          }, headers);
        }

        @Override
        @SuppressWarnings("unchecked")
        public void sendMessage(Q request) {
          Message message = (Message) request;
          FieldDescriptor field = message.getDescriptorForType().findFieldByName("request_id");
          if (field != null && !message.hasField(field)) {
            RequestId id = begin(message instanceof PutManyRequest many ? many.getRowsCount() : 1);
            closed.thenRun(() -> end(id));
            message = message.toBuilder().setField(field, id).build();
          }
          super.sendMessage((Q) message);
        }
      };
    }
  }

  /** Resolves holdfast:///HOST:PORT,HOST:PORT to all of these addresses. */
  private static final class Nodes extends NameResolverProvider {
    @Override
    public NameResolver newNameResolver(URI target, NameResolver.Args args) {
      return new NameResolver() {
        @Override
        public String getServiceAuthority() {
          return "holdfast";
        }

        @Override
        public void start(Listener2 listener) {
          List<EquivalentAddressGroup> nodes = new ArrayList<>();
          for (String endpoint : target.getPath().substring(1).split(",")) {
            String[] parts = endpoint.split(":");
            Attributes name = // which the node's certificate must have
                Attributes.newBuilder().set(EquivalentAddressGroup.ATTR_AUTHORITY_OVERRIDE, endpoint).build();
            nodes.add(new EquivalentAddressGroup(new InetSocketAddress(parts[0], Integer.parseInt(parts[1])), name));
          }
          listener.onResult(ResolutionResult.newBuilder().setAddresses(nodes).build());
        }

        @Override
        public void shutdown() {}
      };
    }

    @Override
    public String getDefaultScheme() {
      return "holdfast";
    }

    @Override
    protected boolean isAvailable() {
      return true;
    }

    @Override
    protected int priority() {
      return 1; // below DNS, which stays the default
    }
  }
}
