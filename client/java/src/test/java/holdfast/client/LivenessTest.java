package holdfast.client;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.google.protobuf.ByteString;
import holdfast.client.Liveness.Action;
import holdfast.client.Liveness.Expectation;
import org.junit.jupiter.api.Test;

class LivenessTest {
    /** The last time at which a node that is silent from the time 0 on is kept. */
    private static long keptUntil(Liveness liveness, Expectation expectation) {
        return keptUntil(liveness, expectation, 0);
    }

    private static long keptUntil(Liveness liveness, Expectation expectation, int uploadBytes) {
        long now = 0;
        while (now < 60_000 && liveness.check(now + 1, expectation, uploadBytes) != Action.GIVE_UP) now++;
        return now;
    }

    @Test
    void theWaitForAPongGrowsWithTheRoundTripAndWithEachLoss() {
        assertEquals(200 + 500, keptUntil(new Liveness(0, 1, 0), Expectation.RESULTS));
        assertEquals(200 + 2400, keptUntil(new Liveness(0, 600, 0), Expectation.RESULTS));
        assertEquals(200 + 2000, keptUntil(new Liveness(0, 1, 2), Expectation.RESULTS));
        assertEquals(200 + 32_000, keptUntil(new Liveness(0, 1, 6), Expectation.RESULTS));
    }

    @Test
    void aPingBehindALargeFrameGetsTheRoundTripsOfItsUpload() {
        var window = new Window(16, 600);
        var frame = new Window.Frame(false, 0);
        var put = new Operations<>(Codec.UTF8, Codec.UTF8).put("k", "v".repeat(1 << 20));
        window.add(frame, put, new Shard(1, ByteString.EMPTY, ByteString.EMPTY));
        window.sent(frame, 5000);
        assertEquals(200 + 8 * 600, keptUntil(new Liveness(0, 600, 0), Expectation.RESULTS, window.silentBytes()));
        assertEquals(200 + 500, keptUntil(new Liveness(0, 1, 0), Expectation.RESULTS, window.silentBytes()));
    }

    @Test
    void anIdleNodeIsGivenUpSoonerIfSomethingDependsOnIt() {
        assertEquals(10_000 + 5000, keptUntil(new Liveness(0, 1, 0), Expectation.NOTHING));
        assertEquals(1000 + 500, keptUntil(new Liveness(0, 1, 0), Expectation.PRESENCE));
    }

    @Test
    void aPauseOfThisProcessBlamesNoNode() {
        var liveness = new Liveness(0, 1, 0);
        assertEquals(Action.PING, liveness.check(200, Expectation.RESULTS, 0));
        liveness.excuse(9000);
        assertEquals(Action.NONE, liveness.check(9000, Expectation.RESULTS, 0));
    }
}
