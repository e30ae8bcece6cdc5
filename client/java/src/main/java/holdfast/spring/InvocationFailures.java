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
    private static final ScopedValue<LateFailures[]> OF_CALL = ScopedValue.newInstance();

    /** Returns null unless this thread is in such a call. */
    static LateFailures ofThisCall() {
        if (!OF_CALL.isBound()) return null;
        var slot = OF_CALL.get();
        if (slot[0] == null) slot[0] = new LateFailures();
        return slot[0];
    }

    @Override
    public Object invoke(MethodInvocation invocation) throws Throwable {
        var slot = new LateFailures[1];
        Object result;
        boolean hasReturned = false;
        try {
            result = ScopedValue.where(OF_CALL, slot).call(() -> interceptor.invoke(invocation));
            hasReturned = true;
        } finally {
            if (!hasReturned && slot[0] != null) slot[0].log();
        }
        if (slot[0] == null) return result;
        if (result instanceof CompletableFuture<?> future)
            return future.whenComplete((value, error) -> slot[0].report());
        slot[0].report();
        return result;
    }
}
