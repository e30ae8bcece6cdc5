package holdfast.client;

import static org.junit.jupiter.api.Assertions.assertEquals;

import org.junit.jupiter.api.Test;

class BackpressureTest {
    private static final long TIMEOUT_MS = 4000;
    private final Call<?> call = new Operations<>(Codec.UTF8, Codec.UTF8).put("k", "v".repeat(100_000));
    private Backpressure backpressure = new Backpressure(Long.MAX_VALUE);

    /** Opens calls until one is refused or so many are open. Returns how many it has opened. */
    private int open(int most) {
        call.timeoutMs = TIMEOUT_MS;
        int opened = 0;
        while (opened < most && backpressure.refusal(call) == null) {
            backpressure.opened(call);
            opened++;
        }
        return opened;
    }

    /** With a constant backlog. */
    private void serveForASecond(int calls) {
        for (int now = 10; now <= 1000; now += 10) {
            for (int served = 0; served < calls / 100; served++) backpressure.served();
            backpressure.tick(now, TIMEOUT_MS);
        }
    }

    @Test
    void aRefusalForTheRateStandsUntilTheNextTick() {
        open(Backpressure.ALWAYS_ADMITTED);
        serveForASecond(100);
        assertEquals(null, backpressure.standingRefusal());
        var refusal = backpressure.refusal(call);
        assertEquals("REASON_BUSY", refusal.getReason().name());
        assertEquals(refusal, backpressure.standingRefusal());
        backpressure.tick(1010, TIMEOUT_MS);
        assertEquals(null, backpressure.standingRefusal());
    }

    @Test
    void whileTheRateIsUnknownOnlyTheQueueHasALimit() {
        assertEquals(Backpressure.WAITING_MAX, open(Integer.MAX_VALUE));
    }

    @Test
    void aCallIsRefusedIfItWouldWaitForMoreThanHalfOfItsTime() {
        int backlog = open(1000);
        serveForASecond(5000);
        assertEquals(10_001, backlog + open(Integer.MAX_VALUE));
    }

    @Test
    void aShortQueueIsAdmittedAlsoInAnOutage() {
        int backlog = open(1000);
        serveForASecond(0);
        assertEquals(Backpressure.ALWAYS_ADMITTED, backlog + open(Integer.MAX_VALUE));
    }

    @Test
    void asynchronousCallsHaveALimitOfMemory() {
        backpressure = new Backpressure(1_050_000);
        call.onEnd = () -> {};
        assertEquals(10, open(Integer.MAX_VALUE));
    }
}
