package holdfast.spring;

import java.util.concurrent.CompletableFuture;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;

/**
 * Surrounds Spring's cache interceptor, which stops at the first exception. It holds back the failure of one eviction
 * until the method's other evictions have been sent, because those would not even be retried.
 */
record InvocationFailures(MethodInterceptor interceptor) implements MethodInterceptor {
    /** Its only item is null until the call resolves a cache for a write. */
    private static final ThreadLocal<LateFailures[]> OF_CALL = new ThreadLocal<>();

    /** Returns null unless this thread is in such a call. */
    static LateFailures ofThisCall() {
        var slot = OF_CALL.get();
        if (slot == null) return null;
        if (slot[0] == null) slot[0] = new LateFailures();
        return slot[0];
    }

    @Override
    public Object invoke(MethodInvocation invocation) throws Throwable {
        var outer = OF_CALL.get();
        var slot = new LateFailures[1];
        OF_CALL.set(slot);
        Object result;
        boolean hasReturned = false;
        try {
            result = interceptor.invoke(invocation);
            hasReturned = true;
        } finally {
            OF_CALL.set(outer);
            if (!hasReturned && slot[0] != null) slot[0].log();
        }
        if (slot[0] == null) return result;
        if (result instanceof CompletableFuture<?> future)
            return future.whenComplete((value, error) -> slot[0].report());
        slot[0].report();
        return result;
    }
}
