import com.google.protobuf.ByteString;
import holdfast.client.Codec;
import holdfast.client.Holdfast;
import holdfast.client.LoadingCache;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.net.Proxy;
import java.net.URI;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.springframework.cache.Cache;

/** The Java driver's cache, in front of the test's database at a URL. It is either `rows` or `adapter`. */
record RowCache(LoadingCache<RowCache.Row> rows, Cache adapter, String url) {
    static final Codec<Row> CODEC = new Codec<>(
            row -> ByteString.copyFromUtf8(Driver.JSON.toJson(row)),
            bytes -> Driver.JSON.fromJson(bytes.toStringUtf8(), Row.class));

    record Row(long version) {}

    static final class Pending extends RuntimeException {}

    static RowCache of(Holdfast<?, ?> client, Driver request) {
        if (request.flag("adapter")) {
            var adapter = Contract.springCache(client, request.text("prefix"), request.duration("ttl_ms"), Row.class);
            return new RowCache(null, adapter, request.text("url"));
        }
        var builder = client.cache(request.text("prefix"), request.duration("ttl_ms"));
        if (request.has("absent_ttl_ms")) builder.absentTtl(request.duration("absent_ttl_ms"));
        if (request.has("max_staleness_ms")) builder.maxStaleness(request.duration("max_staleness_ms"));
        if (request.has("max_bypass_loads")) builder.maxBypassLoads((int) request.number("max_bypass_loads"));
        if (request.flag("write_behind")) builder.writeBehind();
        return new RowCache(builder.build(CODEC), null, request.text("url"));
    }

    List<Long> getAll(String[] keys) {
        var reads = Stream.of(keys)
                .map(key -> CompletableFuture.supplyAsync(() -> get(key), task -> new Thread(task).start()))
                .toList();
        return reads.stream().map(CompletableFuture::join).toList();
    }

    void invalidate(String key) {
        if (adapter != null) {
            if (key == null) adapter.clear();
            else adapter.evict(key);
            return;
        }
        boolean isConfirmed = key == null ? rows.invalidateAll() : rows.invalidate(key);
        if (!isConfirmed) throw new Pending();
    }

    private Long get(String key) {
        var row = adapter == null
                ? rows.getOrLoad(key, () -> load(key))
                : Optional.ofNullable(adapter.get(key, () -> load(key).orElse(null)));
        return row.map(Row::version).orElse(null);
    }

    private Optional<Row> load(String key) throws IOException {
        try (var body = URI.create(url + key).toURL().openConnection(Proxy.NO_PROXY).getInputStream()) {
            return Optional.of(CODEC.decode().apply(ByteString.readFrom(body)));
        } catch (FileNotFoundException absent) {
            return Optional.empty();
        }
    }
}
