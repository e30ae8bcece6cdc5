package holdfast.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;

class KeyOrderTest {
    private final Operations<String, String> operations = new Operations<>(Codec.UTF8, Codec.UTF8);
    private final List<Turn> started = new ArrayList<>();
    private final KeyOrder order = new KeyOrder(turn -> {
        turn.isSealed = true;
        started.add(turn);
    });

    private Turn blocking(Call<?> call) {
        order.add(call);
        return call.turn;
    }

    private Turn async(Call<?> call) {
        call.onEnd = () -> {};
        return blocking(call);
    }

    private Call<?> put() {
        return operations.put("k", "v");
    }

    private Call<?> get() {
        return operations.get("k", Options.LINEARIZABLE);
    }

    private void end(Turn turn) {
        turn.open = 0;
        order.finish(turn);
    }

    @Test
    void consecutiveWritesShareTheTurnAfterTheOneInFlight() {
        var first = async(put());
        var second = async(put());
        assertSame(second, async(put()));
        assertEquals(List.of(first), started);
        end(first);
        assertEquals(List.of(first, second), started);
    }

    @Test
    void onlyWritesOfOneKindWithoutAConditionShareATurn() {
        async(put());
        var increments = async(operations.increment("k", 1));
        assertSame(increments, async(operations.increment("k", 2)));
        var apart = List.of(
                increments,
                async(operations.increment("k", 1, Options.between(0, 9))),
                async(operations.increment("k", 1)),
                async(put()),
                async(operations.put("k", "v", Options.IF_ABSENT)),
                async(operations.put("k", "v", Options.IF_ABSENT)),
                async(operations.delete("k")),
                async(put()));
        assertEquals(apart.size(), apart.stream().distinct().count());
    }

    @Test
    void aWriteWaitsForAllEarlierAsynchronousReads() {
        var reads = List.of(async(get()), async(get()));
        var write = blocking(put());
        end(reads.get(1));
        assertEquals(reads, started);
        end(reads.get(0));
        assertSame(write, started.get(2));
    }

    @Test
    void nobodyWaitsForABlockingCall() {
        assertEquals(List.of(blocking(put()), blocking(get()), blocking(put()), async(put())), started);
    }

    @Test
    void aReadThatMayBeStaleWaitsForNothing() {
        assertEquals(List.of(async(put()), async(operations.get("k", Options.ANY))), started);
    }

    @Test
    void aLongChainOfCancelledCallsKeepsTheOrderAndLeavesNothing() {
        var first = async(put());
        for (int round = 0; round < 20_000; round++) {
            end(async(get()));
            end(async(put()));
        }
        var last = async(get());
        assertEquals(List.of(first), started);
        end(first);
        assertEquals(List.of(first, last), started);
        end(last);
        assertTrue(order.isEmpty());
    }
}
