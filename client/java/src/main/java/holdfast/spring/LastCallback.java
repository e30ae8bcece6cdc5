package holdfast.spring;

import java.util.Set;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * Reports the failures of a transaction whose manager is no bean, and so has no listener. It is registered just before
 * the commit, so it comes after all other callbacks, and its exception skips none.
 */
record LastCallback(LateFailures failures) implements TransactionSynchronization {
    private static final Set<String> SCOPES = Set.of(
            TransactionTemplate.class.getName() + ".execute",
            TransactionAspectSupport.class.getName() + ".invokeWithinTransaction");

    @Override
    public void afterCommit() {
        if (!failures.isEmpty() && !mayBeInsideAnother()) failures.report();
    }

    /** An exception would roll an outer transaction back, and only the stack shows one of such a manager. */
    private static boolean mayBeInsideAnother() {
        long scopes = StackWalker.getInstance()
                .walk(frames -> frames.filter(LastCallback::isScope).count());
        return scopes > 1;
    }

    private static boolean isScope(StackWalker.StackFrame frame) {
        return SCOPES.contains(frame.getClassName() + "." + frame.getMethodName());
    }
}
