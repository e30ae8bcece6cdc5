package holdfast.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.ForkJoinWorkerThread;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.locks.LockSupport;

/** The pools that all clients share. Their threads are daemons, and end when they are idle. */
final class Threads {
    /** For work that may block: resolving names, reading files, and asking for the API token. */
    static final Executor BACKGROUND = Executors.newCachedThreadPool(task -> daemon("holdfast-background", task));

    /** Completes futures. It adds a thread whenever a callback waits for another future, so that cannot deadlock. */
    private static final Executor CALLBACKS =
            new ForkJoinPool(Math.max(4, Runtime.getRuntime().availableProcessors()), CallbackThread::new, null, true);

    private Threads() {}

    /** Runs a user's codec and callbacks with the caller's class loader, in which serializers look for classes. */
    static void callBack(ClassLoader loader, Runnable task) {
        CALLBACKS.execute(() -> {
            var thread = Thread.currentThread();
            var before = thread.getContextClassLoader();
            thread.setContextClassLoader(loader);
            try {
                task.run();
            } finally {
                thread.setContextClassLoader(before);
            }
        });
    }

    /** Waits between two retries, for this time or somewhat less, so that clients do not retry in step. */
    static void pause(long ms) {
        LockSupport.parkNanos(MILLISECONDS.toNanos(ThreadLocalRandom.current().nextLong(ms / 2, ms)));
    }

    static Thread daemon(String name, Runnable task) {
        return Thread.ofPlatform().name(name).daemon().unstarted(task);
    }

    private static final class CallbackThread extends ForkJoinWorkerThread {
        CallbackThread(ForkJoinPool pool) {
            super(pool);
            setName("holdfast-callback");
        }
    }
}
