package holdfast.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import holdfast.v1.CacheOuterClass.LoadResponse;
import java.io.IOException;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Logger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;

/** Each test makes a call fail with a marked key and value. Neither may be in the log or in a stack trace. */
@Timeout(60)
class LogTest {
    private static final String MARKED = "MARKED";
    /** From sha256sum. */
    private static final String LOGGED = "row/#4c26d2fc";

    record Row(Map<String, Part> parts) {}

    record Part(String name) {
        @Override
        public String name() {
            throw new IllegalStateException(name);
        }
    }

    private final Logger logger = Logger.getLogger("holdfast");
    private final List<String> texts = new CopyOnWriteArrayList<>();
    private final FakeNode node = new FakeNode();
    private final Holdfast<String, String> client =
            Holdfast.builder().endpoints(node.endpoint()).connect();
    private final CacheBuilder builder = client.cache("row/", Duration.ofHours(1));

    LogTest() throws IOException {
        logger.setFilter(entry -> texts.add(entry.getMessage()));
        client.get("connected");
    }

    @AfterEach
    void close() {
        logger.setFilter(null);
        client.close();
        node.close();
    }

    private void collectFailure(Executable call) {
        var trace = new StringWriter();
        assertThrows(RuntimeException.class, call).printStackTrace(new PrintWriter(trace));
        texts.add(trace.toString());
    }

    private void assertTellsOnly(String wanted) {
        assertFalse(texts.toString().contains(MARKED), texts::toString);
        assertTrue(texts.toString().contains(wanted), texts::toString);
    }

    @Test
    void aStoredValueThatCannotBeDecoded() {
        client.put("row/" + MARKED, MARKED);
        builder.build(JsonCodec.of(Integer.class)).getOrLoad(MARKED, Optional::empty);
        assertTellsOnly(LOGGED);
    }

    @Test
    void aValueThatCannotBeEncoded() {
        var row = new Row(Map.of(MARKED, new Part(MARKED)));
        var cache = builder.writeBehind().build(JsonCodec.of(Row.class));
        cache.getOrLoad(MARKED, () -> Optional.of(row));
        collectFailure(() -> cache.set(MARKED, row));
        assertTellsOnly("value.parts[*].name");
    }

    @Test
    void aLoaderThatAsksForItsOwnKey() {
        var cache = builder.build(Codec.UTF8);
        collectFailure(() -> cache.getOrLoad(MARKED, () -> cache.getOrLoad(MARKED, Optional::empty)));
        assertTellsOnly(cache.loggedKey(MARKED));
        assertEquals(LOGGED, cache.loggedKey(MARKED));
    }

    @Test
    void aLoaderThatThrows() {
        var cache = builder.build(Codec.UTF8);
        var wrapped = assertThrows(
                CompletionException.class,
                () -> cache.getOrLoad(MARKED, () -> {
                    throw new IOException(MARKED);
                }));
        texts.add(wrapped.getMessage());
        assertTellsOnly("IOException");
    }

    @Test
    void aRowThatTheDatabaseRefuses() {
        var cache = client.withTimeout(Duration.ofMillis(500))
                .cache("row/", Duration.ofHours(1))
                .build(Codec.UTF8);
        var response = LoadResponse.newBuilder().setReason("consumer rows has refused the key: bad name " + MARKED);
        node.loadResponse = response.setState(LoadResponse.State.STATE_LOAD).build();
        cache.getOrLoad(MARKED, Optional::empty);
        node.loadResponse =
                response.setState(LoadResponse.State.STATE_ROW_IS_BEHIND).build();
        collectFailure(() -> cache.getOrLoad(MARKED, Optional::empty));
        assertTellsOnly(LOGGED + ": consumer rows has refused the key");
    }
}
