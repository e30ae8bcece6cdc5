import com.google.protobuf.ByteString;
import holdfast.client.Codec;
import holdfast.client.Holdfast;
import holdfast.client.LoadingCache;
import java.io.IOException;
import java.net.HttpURLConnection;
import java.net.Proxy;
import java.net.URI;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.springframework.cache.Cache;

/** The Java driver's cache, in front of the test's database. */
interface RowCache {
    Codec<Row> CODEC = new Codec<>(
            row -> ByteString.copyFromUtf8(Driver.JSON.toJson(row)),
            bytes -> Driver.JSON.fromJson(bytes.toStringUtf8(), Row.class));

    record Row(long version) {}

    final class Pending extends RuntimeException {}

    Optional<Row> get(String key);

    void set(String key, Row row);

    /** @param key null for all */
    void invalidate(String key);

    default List<Long> getAll(String[] keys) {
        var reads = Stream.of(keys)
                .map(key -> CompletableFuture.supplyAsync(() -> get(key), task -> new Thread(task).start()))
                .toList();
        return reads.stream()
                .map(read -> read.join().map(Row::version).orElse(null))
                .toList();
    }

    static RowCache of(Holdfast<?, ?> client, Driver request) {
        if (request.flag("adapter")) {
            var manager = SpringCaches.manager(client, request);
            if (request.flag("store_puts")) return new Untyped(manager.getCache(SpringCaches.NAME), request.text("url"));
            var methods = request.flag("is_plain") ? SpringCaches.methods(manager) : null;
            return new Typed(manager.getCache(SpringCaches.NAME, Row.class), methods, request.text("url"));
        }
        var builder = client.cache(request.text("prefix"), request.duration("ttl_ms"));
        if (request.has("absent_ttl_ms")) builder.absentTtl(request.duration("absent_ttl_ms"));
        if (request.has("max_staleness_ms")) builder.maxStaleness(request.duration("max_staleness_ms"));
        if (request.has("max_bypass_loads")) builder.maxBypassLoads((int) request.number("max_bypass_loads"));
        if (request.flag("write_behind")) builder.writeBehind();
        return new Loading(builder.build(CODEC), request.text("url"));
    }

    record Loading(LoadingCache<Row> rows, String url) implements RowCache {
        public Optional<Row> get(String key) {
            return rows.getOrLoad(key, () -> load(url + key));
        }

        public void set(String key, Row row) {
            rows.set(key, row);
        }

        public void invalidate(String key) {
            boolean isConfirmed = key == null ? rows.invalidateAll() : rows.invalidate(key);
            if (!isConfirmed) throw new Pending();
        }
    }

    interface OfSpring extends RowCache {
        Cache cache();

        default void invalidate(String key) {
            if (key == null) cache().clear();
            else cache().evict(key);
        }
    }

    /** @param methods null unless it reads through a plain Cacheable */
    record Typed(Cache cache, SpringCaches.Methods methods, String url) implements OfSpring {
        public Optional<Row> get(String key) {
            Callable<Row> loader = () -> load(url + key).orElse(null);
            return Optional.ofNullable(methods == null ? cache.get(key, loader) : methods.plain(key, loader));
        }

        public void set(String key, Row row) {
            cache.put(key, row);
        }
    }

    /** Nothing declares the type of its values, which are maps of the JDK. */
    record Untyped(Cache cache, String url) implements OfSpring {
        public Optional<Row> get(String key) {
            Map<String, Long> fields = cache.get(key, () -> load(url + key).map(Untyped::fieldsOf).orElse(null));
            return Optional.ofNullable(fields).map(found -> new Row(found.get("version")));
        }

        public void set(String key, Row row) {
            cache.put(key, fieldsOf(row));
        }

        private static Map<String, Long> fieldsOf(Row row) {
            return new HashMap<>(Map.of("version", row.version()));
        }
    }

    private static Optional<Row> load(String url) throws IOException {
        var connection = (HttpURLConnection) URI.create(url).toURL().openConnection(Proxy.NO_PROXY);
        int status = connection.getResponseCode();
        if (status == HttpURLConnection.HTTP_NOT_FOUND) return Optional.empty();
        if (status != HttpURLConnection.HTTP_OK) throw new IOException("the database has answered " + status);
        try (var body = connection.getInputStream()) {
            return Optional.of(CODEC.decode().apply(ByteString.readFrom(body)));
        }
    }
}
