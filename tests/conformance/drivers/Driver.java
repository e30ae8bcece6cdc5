import static java.nio.charset.StandardCharsets.UTF_8;

import io.grpc.*;
import io.grpc.MethodDescriptor.MethodType;
import java.io.*;
import java.net.InetSocketAddress;
import java.net.URI;
import java.util.*;
import java.util.concurrent.TimeUnit;

/** Makes gRPC calls with grpc-java. tests/conformance/clients.py describes its arguments, input and output. */
public final class Driver {
  private static final Metadata.Key<byte[]> WHY =
      Metadata.Key.of("holdfast-error-bin", Metadata.BINARY_BYTE_MARSHALLER);
  private static final MethodDescriptor.Marshaller<byte[]> RAW = new MethodDescriptor.Marshaller<>() {
    public InputStream stream(byte[] message) {
      return new ByteArrayInputStream(message);
    }

    public byte[] parse(InputStream stream) {
      try {
        return stream.readAllBytes();
      } catch (IOException unreadable) {
        throw new UncheckedIOException(unreadable);
      }
    }
  };

  public static void main(String[] arguments) throws IOException {
    Channel channel = connect(arguments);
    Map<String, ClientCall<byte[], byte[]>> calls = new HashMap<>();
    BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String line; (line = lines.readLine()) != null; ) {
      String[] words = line.split(" ", -1);
      ClientCall<byte[], byte[]> call = calls.get(words[0]);
      switch (words[1]) {
        case "unary" -> {
          call = start(channel, MethodType.UNARY, words);
          call.request(2);
          call.sendMessage(Base64.getDecoder().decode(words[5]));
          call.halfClose();
        }
        case "open" -> calls.put(words[0], start(channel, MethodType.BIDI_STREAMING, words));
        case "send" -> call.sendMessage(Base64.getDecoder().decode(words[2]));
        case "close" -> call.halfClose();
        case "read" -> call.request(Integer.MAX_VALUE);
        case "cancel" -> call.cancel("cancelled", null);
      }
    }
    System.exit(0);
  }

  private static ClientCall<byte[], byte[]> start(Channel channel, MethodType type, String[] words) {
    CallOptions options = CallOptions.DEFAULT.withDeadlineAfter(Long.parseLong(words[3]), TimeUnit.MILLISECONDS);
    ClientCall<byte[], byte[]> call = channel.newCall(
        MethodDescriptor.newBuilder(RAW, RAW).setType(type).setFullMethodName(words[2].substring(1)).build(),
        options.withCompression(words[4]));
    call.start(new ClientCall.Listener<>() {
      public void onMessage(byte[] message) {
        System.out.println(words[0] + " message " + base64(message));
      }

      public void onClose(Status status, Metadata trailers) {
        String message = base64(Objects.toString(status.getDescription(), "").getBytes(UTF_8));
        String why = trailers.containsKey(WHY) ? base64(trailers.get(WHY)) : "";
        System.out.println(words[0] + " status " + status.getCode().value() + " " + message + " " + why);
      }
    }, new Metadata());
    return call;
  }

  private static String base64(byte[] data) {
    return Base64.getEncoder().encodeToString(data);
  }

  private static Channel connect(String[] arguments) throws IOException {
    List<EquivalentAddressGroup> nodes = new ArrayList<>();
    for (String address : arguments[0].split(",")) {
      String[] parts = address.split(":");
      nodes.add(new EquivalentAddressGroup(new InetSocketAddress(parts[0], Integer.parseInt(parts[1]))));
    }
    ChannelCredentials credentials = arguments.length == 1
        ? InsecureChannelCredentials.create()
        : TlsChannelCredentials.newBuilder().trustManager(new File(arguments[1]))
            .keyManager(new File(arguments[2]), new File(arguments[3])).build();
    NameResolverRegistry.getDefaultRegistry().register(new NameResolverProvider() {
      protected boolean isAvailable() {
        return true;
      }

      protected int priority() {
        return 1;
      }

      public String getDefaultScheme() {
        return "nodes";
      }

      public NameResolver newNameResolver(URI target, NameResolver.Args args) {
        return new NameResolver() {
          public String getServiceAuthority() {
            return "localhost";
          }

          public void start(Listener2 listener) {
            listener.onResult(ResolutionResult.newBuilder().setAddresses(nodes).build());
          }

          public void shutdown() {}
        };
      }
    });
    // Without a retry policy, only calls that no server has started are repeated.
    return Grpc.newChannelBuilder("nodes:///", credentials).defaultLoadBalancingPolicy("round_robin").build();
  }
}
