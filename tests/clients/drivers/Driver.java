import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.*;
import com.google.protobuf.ByteString;
import holdfast.client.*;
import holdfast.spring.UnconfirmedWriteException;
import holdfast.v1.CacheGrpc;
import holdfast.v1.CacheOuterClass.*;
import holdfast.v1.PlacementGrpc;
import holdfast.v1.PlacementOuterClass.GetMapRequest;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Metadata;
import io.grpc.stub.MetadataUtils;
import java.io.*;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.locks.LockSupport;
import java.util.logging.Level;
import java.util.logging.Logger;

/** The driver of client/java: see ../README.md. An instance is one request, or one part of a transaction. */
public record Driver(JsonObject fields) {
    static final Gson JSON = new GsonBuilder().serializeNulls().create();
    static final PrintStream OUT = new PrintStream(System.out, true, UTF_8);
    static final Logger LOGGER = Logger.getLogger("holdfast");
    static final Codec<String> LATIN =
            new Codec<>(text -> ByteString.copyFrom(text, ISO_8859_1), bytes -> bytes.toString(ISO_8859_1));
    static final Map<String, Holdfast<String, String>> CLIENTS = new ConcurrentHashMap<>();
    static final Map<String, RowCache> CACHES = new ConcurrentHashMap<>();
    static final Map<String, CacheGrpc.CacheBlockingStub> STUBS = new ConcurrentHashMap<>();

    public static void main(String[] arguments) {
        var lines = new BufferedReader(new InputStreamReader(System.in, UTF_8)).lines();
        lines.forEach(line -> new Thread(new Driver(JSON.fromJson(line, JsonObject.class))::answer).start());
        System.exit(0);
    }

    void answer() {
        try {
            var stub = STUBS.get(text("client"));
            print("ok", stub != null ? bare(stub) : call(CLIENTS.get(text("client"))));
        } catch (RuntimeException error) {
            var trace = new StringWriter();
            error.printStackTrace(new PrintWriter(trace));
            var answer = new HashMap<>(described(error));
            answer.put("trace", trace.toString());
            print("error", answer);
        }
    }

    Object call(Holdfast<String, String> client) {
        var key = text("key");
        return switch (text("op")) {
            case "get" -> client.get(key, read()).map(Driver::item).orElse(null);
            case "put" -> "" + client.put(key, text("value"), putOptions());
            case "delete" -> has("if_revision") ? client.delete(key, number("if_revision")) : client.delete(key);
            case "increment" -> "" + client.increment(key, number("by"), incrementOptions());
            case "compare_and_set" -> "" + client.compareAndSet(key, number("revision"), text("value"), ttl());
            case "renew" -> client.renew(key, ttl());
            case "remove" -> client.remove(key);
            case "get_or_load" -> CACHES.get(text("client")).getAll(texts("keys"));
            case "cached_call" -> Contract.cachedCall(client, this);
            case "sample_call" -> Samples.sampleCall(client, this);
            case "device_sync" -> new Fleet(client.devices(), this).sync();
            case "device_sources" -> new Fleet(client.devices(), this).sources();
            case "device_list" -> new Fleet(client.devices(), this).list();
            case "device_count" -> new Fleet(client.devices(), this).count();
            case "txn" -> txn(client.txn());
            case "get_many" -> {
                var keys = List.of(texts("keys"));
                var found = client.getMany(keys, read());
                yield keys.stream()
                        .map(found::get)
                        .map(item -> item == null ? null : item.value())
                        .toList();
            }
            case "scan" -> client.scan(text("prefix"), read())
                    .map(item -> List.of(item.key(), item.value()))
                    .toList();
            case "delete_prefix" -> client.deletePrefix(text("prefix"));
            case "export_token" -> Base64.getEncoder().encodeToString(client.exportToken());
            case "shards" -> PlacementGrpc.newBlockingStub(client.channel())
                    .getMap(GetMapRequest.getDefaultInstance())
                    .getMap()
                    .getShardsCount();
            case "burst" -> burst(client.async());
            case "flood" -> flood(client.async());
            case "pipeline" -> pipeline(client.async());
            case "device_get" -> client.devices()
                    .get(text("device"), read())
                    .map(found -> Map.of(
                            "desired", found.desired().json(),
                            "version", found.version(),
                            "revision", "" + found.desired().revision(),
                            "row_version", found.rowVersion().isEmpty() ? "" : "" + found.rowVersion().getAsLong()))
                    .orElse(null);
            case "device_get_desired" -> client.devices()
                    .getDesired(text("device"), read())
                    .map(found -> found.json())
                    .orElse(null);
            case "device_update" -> {
                var update = DeviceUpdate.desired(text("desired"));
                if (has("if_version")) update = update.ifVersion(number("if_version"));
                if (has("if_revision")) update = update.ifRevision(number("if_revision"));
                var updated = client.devices().update(text("device"), update);
                yield Map.of("version", updated.version(), "revision", "" + updated.revision());
            }
            case "device_report" -> client.devices()
                    .update(text("device"), DeviceUpdate.reported(text("value")))
                    .version();
            case "device_update_row" -> client.devices()
                    .update(text("device"), DeviceUpdate.row(number("row_version"), text("desired")))
                    .isSuperseded();
            case "device_empty_row" -> client.devices()
                    .update(text("device"), DeviceUpdate.emptyRow(number("row_version")).andLabels(text("value")))
                    .isSuperseded();
            case "device_reset" -> client.devices()
                    .update(text("device"), DeviceUpdate.reset(text("value")))
                    .version();
            case "device_delete" -> has("if_version")
                    ? client.devices().deleteIfVersion(text("device"), number("if_version"))
                    : client.devices().delete(text("device"));
            case "stub_get" -> {
                var request = GetRequest.newBuilder();
                request.getKeyBuilder().setKey(LATIN.encode().apply(key));
                var response = CacheGrpc.newBlockingStub(client.channel()).get(request.build());
                yield response.getFound() ? LATIN.decode().apply(response.getItem().getValue()) : null;
            }
            default -> {
                perform(client, key);
                yield null;
            }
        };
    }

    @SuppressWarnings("unchecked")
    void perform(Holdfast<String, String> client, String key) {
        switch (text("op")) {
            case "connect" -> {
                var builder = Holdfast.builder();
                if (has("endpoints")) builder.endpoints(text("endpoints"));
                if (has("namespace")) builder.namespace(text("namespace"));
                if (has("timeout_ms")) builder.timeout(duration("timeout_ms"));
                if (has("outage_timeout_ms")) builder.outageTimeout(duration("outage_timeout_ms"));
                if (has("near")) {
                    var near = new Driver(fields.getAsJsonObject("near"));
                    builder.nearCache(near.texts("prefixes")).nearCacheReceivesValues(near.flag("receive_values"));
                    if (near.has("max_bytes")) builder.nearCacheMaxBytes(near.number("max_bytes"));
                }
                CLIENTS.put(text("client"), builder.connect(LATIN, LATIN));
            }
            case "connect_bare" -> {
                var channel = ManagedChannelBuilder.forTarget(text("endpoints")).usePlaintext();
                channel.defaultServiceConfig(JSON.fromJson(text("service_config"), Map.class));
                STUBS.put(text("client"), CacheGrpc.newBlockingStub(channel.build()));
            }
            case "cancelled_put" -> {
                var later = CompletableFuture.delayedExecutor(number("after_ms"), TimeUnit.MILLISECONDS);
                if (number("after_ms") == 0) Thread.currentThread().interrupt();
                else later.execute(Thread.currentThread()::interrupt);
                client.put(key, text("value"));
            }
            case "cache" -> CACHES.put(text("client"), RowCache.of(client, this));
            case "invalidate" -> CACHES.get(text("client")).invalidate(key);
            case "cache_set" -> CACHES.get(text("client")).set(key, new RowCache.Row(number("version")));
            case "cache_remove" -> ((RowCache.Loading) CACHES.get(text("client"))).rows().remove(key);
            case "abandoned_call" -> Samples.abandonedCall(client, this);
            case "log_everything" -> {
                LOGGER.setLevel(Level.ALL);
                Logger.getLogger("").getHandlers()[0].setLevel(Level.ALL);
            }
            case "close" -> client.close();
            case "touch" -> client.touch(key, ttl());
            case "put_many" -> client.putMany(JSON.fromJson(fields.get("items"), Map.class), ttl());
            case "import_token" -> client.importToken(Base64.getDecoder().decode(text("token")));
            case "watch" -> {
                var point = Base64.getDecoder().decode(has("point") ? text("point") : "");
                try (var watch = has("key") ? client.watchKey(key) : client.watchFrom(text("prefix"), point)) {
                    for (var change : watch) {
                        var event = JSON.toJsonTree(change).getAsJsonObject();
                        if (change.kind() == Watch.Kind.CAUGHT_UP) {
                            event.addProperty("point", Base64.getEncoder().encodeToString(watch.point()));
                        }
                        print("event", event);
                    }
                }
            }
            case "device_watch" -> {
                var since = has("since") ? text("since") : "";
                try (var watch = client.devices().watch(text("device"), Devices.Section.DESIRED, since)) {
                    for (var change : watch) {
                        var kind = change.isFull() ? "FULL" : "PATCH";
                        print("event", Map.of("kind", kind, "value", change.patch(), "point", change.point()));
                    }
                }
            }
            case "fleet_watch" -> new Fleet(client.devices(), this).watch();
            case "repeat" -> {
                var read = read();
                repeat(() -> client.get(key, read), () -> client.put(key, text("value")));
            }
            default -> throw new UnsupportedOperationException(text("op"));
        }
    }

    /** What has become of many puts. */
    static final class Tally {
        final long began = System.nanoTime();
        final long inTimeMs;
        final Map<String, Integer> failed = new TreeMap<>();
        final NavigableMap<Long, Integer> refusalsByMs = new TreeMap<>();
        final Semaphore ended = new Semaphore(0);
        int started;
        int succeeded;
        int inTime;

        Tally(long inTimeMs) {
            this.inTimeMs = inTimeMs;
        }

        long elapsedMs() {
            return (System.nanoTime() - began) / 1_000_000;
        }

        void put(AsyncHoldfast<String, String> client, String key, String value) {
            long startedMs = elapsedMs();
            started++;
            client.put(key, value).handle((revision, error) -> count(startedMs, error));
        }

        synchronized Void count(long startedMs, Throwable error) {
            if (error == null) {
                succeeded++;
                if (elapsedMs() <= inTimeMs) inTime++;
            } else {
                var names = described(error);
                failed.merge(names.get("reason") + " " + names.get("outcome"), 1, Integer::sum);
                if (names.get("outcome").equals("REFUSED")) refusalsByMs.merge(elapsedMs() - startedMs, 1, Integer::sum);
            }
            ended.release();
            return null;
        }

        Map<String, Object> await() {
            ended.acquireUninterruptibly(started);
            return new HashMap<>(Map.of("succeeded", succeeded, "failed", failed));
        }

        long medianRefusalMs() {
            int left = refusalsByMs.values().stream().mapToInt(count -> count).sum() / 2;
            for (var refusals : refusalsByMs.entrySet()) {
                left -= refusals.getValue();
                if (left < 0) return refusals.getKey();
            }
            return 0;
        }
    }

    Object burst(AsyncHoldfast<String, String> client) {
        var tally = new Tally(0);
        var prefix = text("prefix");
        var value = text("value");
        for (long count = number("count"); tally.started < count; ) tally.put(client, prefix + tally.started, value);
        return tally.await();
    }

    Object flood(AsyncHoldfast<String, String> client) {
        var tally = new Tally((long) (1000 * fields.get("seconds").getAsDouble()));
        var prefix = text("prefix");
        var value = text("value");
        long keys = number("keys");
        long rate = number("rate");
        while (tally.elapsedMs() < tally.inTimeMs) {
            long due = Math.min(rate * tally.elapsedMs() / 1000, tally.started + rate / 100 + 1);
            while (tally.started < due) tally.put(client, prefix + tally.started % keys, value);
            if (tally.started >= rate * tally.elapsedMs() / 1000) LockSupport.parkNanos(2_000_000);
        }
        var answer = tally.await();
        answer.put("elapsed_ms", tally.elapsedMs());
        answer.put("in_time", tally.inTime);
        answer.put("refusal_p50_ms", tally.medianRefusalMs());
        answer.put("peak_rss_mb", peakRssMb());
        return answer;
    }

    static long peakRssMb() {
        try (var lines = Files.lines(Path.of("/proc/self/status"))) {
            var peak = lines.filter(line -> line.startsWith("VmHWM")).findFirst().orElseThrow();
            return Long.parseLong(peak.replaceAll("\\D", "")) / 1024;
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    Object pipeline(AsyncHoldfast<String, String> client) {
        var answers = new ArrayList<CompletableFuture<?>>();
        for (var call : parts("calls")) {
            answers.add(call.start(client)
                    .handle((result, error) -> error == null
                            ? Collections.singletonMap("ok", result)
                            : Map.of("error", described(error))));
        }
        return answers.stream().map(CompletableFuture::join).toList();
    }

    CompletableFuture<?> start(AsyncHoldfast<String, String> client) {
        var key = text("key");
        try {
            return switch (text("op")) {
                case "get" -> client.get(key, read())
                        .thenApply(found -> found.map(Driver::item).orElse(null));
                case "put" -> client.put(key, text("value"), putOptions()).thenApply(String::valueOf);
                case "delete" -> has("if_revision") ? client.delete(key, number("if_revision")) : client.delete(key);
                case "increment" -> client.increment(key, number("by"), incrementOptions())
                        .thenApply(String::valueOf);
                default -> throw new UnsupportedOperationException(text("op"));
            };
        } catch (IllegalArgumentException error) {
            return CompletableFuture.failedFuture(error);
        }
    }

    Object bare(CacheGrpc.CacheBlockingStub stub) {
        var key = Key.newBuilder().setKey(LATIN.encode().apply(text("key")));
        if (text("op").equals("repeat")) {
            var put = Put.newBuilder().setValue(LATIN.encode().apply(has("value") ? text("value") : ""));
            repeat(
                    () -> stub.get(GetRequest.newBuilder().setKey(key).build()),
                    () -> stub.put(
                            PutRequest.newBuilder().setKey(key).setPut(put).build()));
            return null;
        }
        var metadata = new Metadata();
        metadata.put(Metadata.Key.of("idempotency-key", Metadata.ASCII_STRING_MARSHALLER), text("idempotency_key"));
        var request = IncrementRequest.newBuilder().setKey(key.setNamespace(text("namespace")));
        request.getIncrementBuilder().setBy(1);
        var keyed = stub.withInterceptors(MetadataUtils.newAttachHeadersInterceptor(metadata));
        return "" + keyed.increment(request.build()).getNumber();
    }

    void repeat(Runnable get, Runnable put) {
        var call = text("call").equals("get") ? get : put;
        for (long left = number("count"); left > 0; left--) call.run();
    }

    Object txn(Transaction<String, String> txn) {
        for (var compare : parts("compares")) {
            if (compare.has("exists")) txn.ifExists(compare.text("key"), compare.flag("exists"));
            else txn.ifRevision(compare.text("key"), compare.number("revision"));
        }
        for (var step : parts("then")) step.addTo(txn);
        for (var step : parts("otherwise")) step.addTo(txn.otherwise());
        var done = txn.commit();
        var values = new String[done.results().size()];
        Arrays.setAll(values, step -> done.value(step).orElse(null));
        return Map.of("succeeded", done.succeeded(), "values", values);
    }

    void addTo(Transaction<String, String> txn) {
        switch (text("op")) {
            case "get" -> txn.get(text("key"));
            case "put" -> txn.put(text("key"), text("value"));
            case "delete" -> txn.delete(text("key"));
            default -> txn.increment(text("key"), number("by"));
        }
    }

    Options.ForPut[] putOptions() {
        var options = new ArrayList<Options.ForPut>(List.of(ttl()));
        if (flag("cached")) options.add(Options.CACHED);
        if (flag("if_absent")) options.add(Options.IF_ABSENT);
        if (flag("if_present")) options.add(Options.IF_PRESENT);
        if (has("if_revision")) options.add(Options.ifRevision(number("if_revision")));
        return options.toArray(Options.ForPut[]::new);
    }

    Options.ForIncrement[] incrementOptions() {
        var options = new ArrayList<Options.ForIncrement>(List.of(ttl()));
        if (has("initial")) options.add(Options.initial(number("initial")));
        long minimum = has("minimum") ? number("minimum") : Long.MIN_VALUE;
        long maximum = has("maximum") ? number("maximum") : Long.MAX_VALUE;
        if (has("minimum") || has("maximum")) options.add(Options.between(minimum, maximum));
        return options.toArray(Options.ForIncrement[]::new);
    }

    Options.Read read() {
        return switch (has("level") ? text("level") : "") {
            case "SESSION" -> Options.SESSION;
            case "BOUNDED" -> Options.bounded(duration("bound_ms"));
            case "ANY" -> Options.ANY;
            default -> Options.LINEARIZABLE;
        };
    }

    static Object item(Holdfast.Item<String, String> item) {
        long ttlMs = item.ttl().orElse(Duration.ZERO).toMillis();
        return Map.of("value", item.value(), "revision", "" + item.revision(), "ttl_ms", ttlMs);
    }

    Options.Ttl ttl() {
        return has("ttl_ms") ? Options.ttl(duration("ttl_ms")) : Options.FOREVER;
    }

    boolean has(String name) {
        return fields.has(name);
    }

    boolean flag(String name) {
        return "true".equals(text(name));
    }

    String text(String name) {
        return has(name) ? fields.get(name).getAsString() : null;
    }

    String[] texts(String name) {
        return JSON.fromJson(fields.get(name), String[].class);
    }

    long number(String name) {
        return fields.get(name).getAsLong();
    }

    Duration duration(String name) {
        return Duration.ofNanos((long) (fields.get(name).getAsDouble() * 1e6));
    }

    List<Driver> parts(String name) {
        if (!has(name)) return List.of();
        return Arrays.stream(JSON.fromJson(fields.get(name), JsonObject[].class))
                .map(Driver::new)
                .toList();
    }

    static Map<String, String> described(Throwable error) {
        if (error instanceof CompletionException) return described(error.getCause());
        if (error instanceof RowCache.Pending || error instanceof UnconfirmedWriteException)
            return Map.of("reason", "PENDING", "outcome", "UNKNOWN", "message", "");
        var reason = error instanceof IllegalArgumentException ? "INVALID" : "";
        var outcome = error instanceof IllegalArgumentException ? "REFUSED" : "";
        if (error instanceof HoldfastException known) {
            reason = known.reason().name().substring("REASON_".length());
            outcome = known.outcome().name().substring("OUTCOME_".length());
        }
        return Map.of("reason", reason, "outcome", outcome, "message", error.toString());
    }

    void print(String name, Object value) {
        OUT.println("{\"id\": " + fields.get("id") + ", \"" + name + "\": " + JSON.toJson(value) + "}");
    }
}
