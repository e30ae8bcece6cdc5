package holdfast.client;

/** The package's logger. Messages have no values, and name a key only by {@link StoredKeys#logged}. */
final class Log {
    static final System.Logger LOGGER = System.getLogger("holdfast");

    private Log() {}

    /** Logs on behalf of a task of the {@link Guard}, which must not wait for an appender. */
    static void later(System.Logger.Level level, String message) {
        Threads.BACKGROUND.execute(() -> LOGGER.log(level, message));
    }
}
