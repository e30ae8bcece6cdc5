import static io.grpc.MethodDescriptor.MethodType.SERVER_STREAMING;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheGrpc;
import holdfast.v1.CacheGrpc.CacheBlockingStub;
import holdfast.v1.CacheOuterClass.*;
import holdfast.v1.Types;
import holdfast.v1.WatchGrpc;
import io.grpc.*;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.stub.ClientCalls;
import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.security.SecureRandom;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;

/** A small client for Holdfast. Copy this file into your program, beside the classes that protoc generates. */
public final class Holdfast implements AutoCloseable {
  /** Calls go to all nodes in turn and are repeated, which is safe for writes with a request id. */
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

  private final ManagedChannel channel;
  private final ByteString session;
  private final AtomicLong sequence = new AtomicLong();
  private final long clock; // the cluster's time less ours

  /** endpoints: "HOST:PORT,HOST:PORT,...", all nodes of the cluster. */
  public Holdfast(String endpoints) {
    NameResolverRegistry.getDefaultRegistry().register(new Nodes());
    channel = Grpc.newChannelBuilder("holdfast:///" + endpoints.replace(" ", ""), credentials())
        .defaultServiceConfig(CONFIG).enableRetry()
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

  /** An id for one write. With it the write takes effect once, however often it is sent. */
  public RequestId once() {
    return RequestId.newBuilder().setSession(session).setSequence(sequence.incrementAndGet())
        .setNotAfterMs(System.currentTimeMillis() + clock + REPEATS_MS).build();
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
   * Reports all keys with a prefix and then every change, one call at a time. Continues when nodes fail and shards
   * split. Returns when its thread is interrupted, and throws if the request is refused.
   *
   * @param onRestart all keys follow again: forget those you have. At the start, and after a long interruption.
   * @param onEvent a key that exists (KIND_SNAPSHOT), then each change once
   */
  public void watch(String namespace, String prefix, Runnable onRestart, Consumer<Event> onEvent)
      throws InterruptedException {
    Object one = new Object();
    Consumer<Event> report = event -> {
      synchronized (one) {
        onEvent.accept(event);
      }
    };
    ByteString start = ByteString.copyFromUtf8(prefix);
    KeyRange all = KeyRange.newBuilder().setStart(start).setEnd(after(start)).build();
    while (true) {
      onRestart.run();
      try {
        follow(namespace, all, null, report);
      } catch (Restart missed) {
        Thread.sleep(PAUSE_MS);
      }
    }
  }

  /** Changes were missed. */
  private static final class Restart extends Exception {}

  /** Watches keys of one shard from a point, or with a snapshot first. In several shards: watches each part. */
  private void follow(String namespace, KeyRange keys, WatchPoint from, Consumer<Event> report)
      throws Restart, InterruptedException {
    while (true) {
      WatchStart.Builder start = WatchStart.newBuilder().setNamespace(namespace).setRange(keys);
      if (from == null) start.setOrSnapshot(true);
      else start.setFrom(from);
      WatchRequest request = WatchRequest.newBuilder().setWatch(1).setStart(start).build();
      Types.Error last = Types.Error.getDefaultInstance();
      boolean reported = false;
      Context.CancellableContext context = Context.current().withCancellation();
      Context outer = context.attach();
      try {
        // One request, then only responses: as a call of that kind, it can be read in a loop.
        Iterator<WatchResponse> responses = ClientCalls.blockingServerStreamingCall(
            channel, WatchGrpc.getWatchMethod().toBuilder().setType(SERVER_STREAMING).build(),
            CallOptions.DEFAULT, request);
        while (last == Types.Error.getDefaultInstance() && responses.hasNext()) {
          WatchResponse response = responses.next();
          response.getEventsList().forEach(report);
          reported |= response.getEventsCount() > 0;
          if (response.hasPoint()) from = response.getPoint();
          if (response.hasCancelled()) last = response.getCancelled();
        }
      } catch (StatusRuntimeException lost) {
        if (Thread.interrupted()) throw new InterruptedException();
      } finally {
        context.detach(outer);
        context.cancel(null);
      }
      switch (last.getReason()) {
        case REASON_INVALID, REASON_UNKNOWN_NAMESPACE -> throw new IllegalArgumentException(last.getMessage());
        case REASON_COMPACTED -> throw new Restart();
        default -> Thread.sleep(PAUSE_MS);
      }
      if (reported && from == null) throw new Restart(); // half a snapshot
      if (last.getShardsCount() > 0) followParts(namespace, parts(keys, last.getShardsList()), from, report);
    }
  }

  private void followParts(String namespace, List<KeyRange> parts, WatchPoint from, Consumer<Event> report)
      throws Restart, InterruptedException {
    BlockingQueue<Exception> ended = new LinkedBlockingQueue<>();
    List<Thread> threads = new ArrayList<>();
    for (KeyRange part : parts) {
      threads.add(new Thread(() -> {
        try {
          follow(namespace, part, from, report);
        } catch (Exception end) {
          ended.add(end);
        }
      }, "holdfast-watch"));
    }
    threads.forEach(Thread::start);
    try {
      Exception first = ended.take();
      if (first instanceof Restart) throw (Restart) first;
      throw new IllegalStateException(first);
    } finally {
      threads.forEach(Thread::interrupt);
      for (Thread thread : threads) thread.join();
    }
  }

  /** Cuts keys into those of each shard. Hashed namespaces are divided by places instead of keys. */
  private static List<KeyRange> parts(KeyRange keys, List<Types.Shard> shards) {
    List<KeyRange> found = new ArrayList<>();
    for (Types.Shard shard : shards) {
      boolean hashed = shard.hasUnits();
      ByteString start = hashed ? keys.getPlaces().getStart() : keys.getStart();
      ByteString end = hashed ? keys.getPlaces().getEnd() : keys.getEnd();
      Comparator<ByteString> order = ByteString.unsignedLexicographicalComparator();
      if (order.compare(start, shard.getStart()) < 0) start = shard.getStart();
      if (end.isEmpty() || !shard.getEnd().isEmpty() && order.compare(shard.getEnd(), end) < 0) end = shard.getEnd();
      if (!end.isEmpty() && order.compare(start, end) >= 0) continue;
      found.add(hashed
          ? keys.toBuilder().setPlaces(Places.newBuilder().setStart(start).setEnd(end)).build()
          : KeyRange.newBuilder().setStart(start).setEnd(end).build());
    }
    return found;
  }

  /** The first key after all those with a prefix. Empty: there is none. */
  private static ByteString after(ByteString prefix) {
    int last = prefix.size() - 1;
    while (last >= 0 && prefix.byteAt(last) == (byte) 0xff) last--;
    if (last < 0) return ByteString.EMPTY;
    return prefix.substring(0, last).concat(ByteString.copyFrom(new byte[] {(byte) (prefix.byteAt(last) + 1)}));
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
