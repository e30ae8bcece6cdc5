package holdfast.spring;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.concurrent.Executor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;

/** The threads for lookups that must not block their callers. */
final class BackgroundReads {
    private static final int THREADS_MAX = 64;
    private static final int IDLE_SECONDS = 10;

    /** If all are busy, the caller does its own lookup. In a queue, a lookup could wait behind those that wait for it. */
    static final Executor POOL = new ThreadPoolExecutor(
            0,
            THREADS_MAX,
            IDLE_SECONDS,
            SECONDS,
            new SynchronousQueue<>(),
            BackgroundReads::daemon,
            new ThreadPoolExecutor.CallerRunsPolicy());

    private BackgroundReads() {}

    private static Thread daemon(Runnable task) {
        var thread = new Thread(null, task, "holdfast-retrieve", 0, false); // It inherits no caller's identity.
        thread.setDaemon(true);
        return thread;
    }
}
