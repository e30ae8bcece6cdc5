package holdfast.spring;

import java.util.ArrayList;
import java.util.List;

/** Keeps the failures of writes until an exception can neither roll anything back nor make other work be skipped. */
final class LateFailures {
    private static final int SUPPRESSED_MAX = 10;

    /** Each gives a failure to its error handler, which may throw. */
    private final List<Runnable> reports = new ArrayList<>();

    private boolean isOver;

    /** Returns false if it is too late, so that the caller must report the failure itself. */
    synchronized boolean add(Runnable report) {
        if (!isOver) reports.add(report);
        return !isOver;
    }

    synchronized boolean isEmpty() {
        return reports.isEmpty();
    }

    /** Reports them all, and throws the first exception. */
    void report() {
        RuntimeException first = null;
        for (var report : end()) {
            try {
                report.run();
            } catch (RuntimeException failure) {
                if (first == null) first = failure;
                else if (!first.equals(failure) && first.getSuppressed().length < SUPPRESSED_MAX)
                    first.addSuppressed(failure);
            }
        }
        if (first != null) throw first;
    }

    /** Reports them where no exception can reach the caller, or where it would hide another one. */
    void log() {
        try {
            report();
        } catch (RuntimeException failure) {
            log(failure);
        }
    }

    static void log(RuntimeException failure) {
        System.getLogger("holdfast")
                .log(System.Logger.Level.ERROR, "A write of a cache has failed, so an old value may stay.", failure);
    }

    private synchronized List<Runnable> end() {
        isOver = true;
        var all = List.copyOf(reports);
        reports.clear();
        return all;
    }
}
