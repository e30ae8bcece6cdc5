package holdfast.client;

/** The monotonic clock of all deadlines and pauses. The wall clock may jump. */
final class Clock {
    private static final long START = System.nanoTime();

    private Clock() {}

    /** Milliseconds since this class was loaded. */
    static long nowMs() {
        return (System.nanoTime() - START) / 1_000_000;
    }
}
