package holdfast.client;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.locks.ReentrantLock;

/**
 * The one lock of a client's calls, connections and shard map.
 *
 * <p>Whoever has news runs a task here on its own thread: a caller, gRPC's network thread or the timer. So a lone call
 * changes threads only to cross the network. Tasks never block, never nest and never run a user's code.
 */
final class Guard {
    private final ReentrantLock lock = new ReentrantLock();
    private final Queue<Runnable> deferred = new ArrayDeque<>();
    private final Runnable flush;
    private List<Call<?>> ended = new ArrayList<>();

    /** @param flush runs after each task, and sends what the task has queued */
    Guard(Runnable flush) {
        this.flush = flush;
    }

    /** Runs the task under the lock. If this thread is within another task, the new one follows it. */
    void run(Runnable task) {
        if (lock.isHeldByCurrentThread()) {
            deferred.add(task);
            return;
        }
        lock.lock();
        try {
            task.run();
            do {
                while (!deferred.isEmpty()) deferred.remove().run();
                flush.run();
            } while (!deferred.isEmpty());
        } finally {
            var toDeliver = takeEnded();
            lock.unlock();
            toDeliver.forEach(Call::deliver);
        }
    }

    /** Tells the caller of a call that it has ended, once the lock is free. */
    void deliverLater(Call<?> call) {
        ended.add(call);
    }

    private List<Call<?>> takeEnded() {
        if (ended.isEmpty()) return List.of();
        var taken = ended;
        ended = new ArrayList<>();
        return taken;
    }
}
