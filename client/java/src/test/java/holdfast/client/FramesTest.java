package holdfast.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.ByteString;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;

/** When a frame leaves, and what it takes. */
class FramesTest {
    private final Operations<String, String> operations = new Operations<>(Codec.UTF8, Codec.UTF8);
    private final Shard shard = new Shard(1, ByteString.EMPTY, ByteString.EMPTY);
    private final Window window = new Window(16, 10);

    private void send(long sequence, long now) {
        var call = operations.put("k", "v");
        call.sequence = sequence;
        var frame = new Window.Frame(false, now);
        window.add(frame, call, shard);
        window.sent(frame, 1000);
    }

    /** How many of these puts each frame takes. */
    private List<Integer> framesOf(int puts, String value) {
        var outbox = new Outbox(false);
        for (int number = 0; number < puts; number++) {
            var turn = new Turn();
            turn.add(operations.put("k" + number, value));
            turn.shard = shard;
            outbox.add(turn);
        }
        var sizes = new ArrayList<Integer>();
        while (!outbox.isEmpty()) sizes.add(outbox.take(false).size());
        return sizes;
    }

    @Test
    void aThirdFrameWaitsForAResult() {
        send(1, 0);
        assertTrue(window.mayLeave(0));
        send(2, 0);
        assertFalse(window.mayLeave(0));
        window.answered(1, 0);
        assertTrue(window.mayLeave(0));
    }

    @Test
    void aFrameStopsCountingAfterThreeTimesTheUsualWait() {
        send(1, 0);
        send(2, 0);
        assertFalse(window.mayLeave(29));
        assertTrue(window.mayLeave(30));
    }

    @Test
    void theWindowOfTheNodeKeepsRoomForAPing() {
        for (int sequence = 1; sequence < 15; sequence++) send(sequence, 0);
        assertTrue(window.mayLeave(100));
        send(15, 0);
        assertFalse(window.mayLeave(100));
    }

    @Test
    void aFrameHasLimitsOfOperationsAndBytes() {
        assertEquals(List.of(512, 88), framesOf(600, "v"));
        assertEquals(List.of(2, 1), framesOf(3, "v".repeat(400_000)));
        assertEquals(List.of(1, 1), framesOf(2, "v".repeat(1 << 20)));
    }

    @Test
    void onlyAWriteInDoubtIsSentInTheLastTenthOfItsTime() {
        var call = operations.put("k", "v");
        call.timeoutMs = 5000;
        call.deadline = 6000;
        assertEquals(5500, call.lastStart());
        call.doubt();
        assertEquals(6000, call.lastStart());
    }
}
