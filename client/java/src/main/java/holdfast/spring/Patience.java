package holdfast.spring;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.time.Duration;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;

/**
 * Waits for the cluster for as long as an election may take. Callers share that time, so that a longer outage does not
 * hold up every request.
 */
final class Patience {
    private static final long PAUSE_NANOS = MILLISECONDS.toNanos(20);

    private final long timeoutNanos;
    private volatile boolean isFailing;
    private long failingSince;
    private long lastFailure;

    Patience(Duration timeout) {
        timeoutNanos = timeout.toNanos();
    }

    /** Repeats the attempt until it succeeds. Returns false if the time is over, or the thread is interrupted. */
    boolean await(BooleanSupplier attempt) {
        boolean isDone = attempt.getAsBoolean();
        long deadline = isDone ? 0 : deadline();
        while (!isDone
                && deadline - System.nanoTime() > 0
                && !Thread.currentThread().isInterrupted()) {
            LockSupport.parkNanos(PAUSE_NANOS);
            isDone = attempt.getAsBoolean();
        }
        if (!isDone) noteFailure();
        else if (isFailing) isFailing = false;
        return isDone;
    }

    /** After a pause without calls, nothing says that it is still the same outage. */
    private synchronized long deadline() {
        long now = System.nanoTime();
        if (!isFailing || now - lastFailure > timeoutNanos) failingSince = now;
        isFailing = true;
        lastFailure = now;
        return failingSince + timeoutNanos;
    }

    private synchronized void noteFailure() {
        lastFailure = System.nanoTime();
    }
}
