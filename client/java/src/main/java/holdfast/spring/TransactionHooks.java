package holdfast.spring;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.OptionalLong;
import java.util.WeakHashMap;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Ties a {@link TransactionWork} to each of Spring's transactions. It needs spring-tx. */
final class TransactionHooks implements TransactionExecutionListener {
    private static final ThreadLocal<Long> BEGAN_NANOS = new ThreadLocal<>();
    /** The transactions that this thread has suspended. */
    private static final ThreadLocal<List<TransactionWork>> SUSPENDED = ThreadLocal.withInitial(ArrayList::new);

    /** This thread's transactions whose end a listener will see. Spring skips listeners after some failures. */
    private static final ThreadLocal<Map<TransactionExecution, TransactionWork>> OBSERVED =
            ThreadLocal.withInitial(WeakHashMap::new);

    /** With JTA, Spring may only take part in a transaction that others have begun, and call afterCommit too early. */
    private static volatile boolean hasJta;

    private TransactionHooks() {}

    static void install(ListableBeanFactory beans) {
        for (var manager : beans.getBeansOfType(TransactionManager.class).values()) {
            if (manager instanceof JtaTransactionManager) hasJta = true;
            if (!(manager instanceof AbstractPlatformTransactionManager boundToThreads)) continue;
            var listeners = new ArrayList<>(boundToThreads.getTransactionExecutionListeners());
            listeners.add(new TransactionHooks());
            boundToThreads.setTransactionExecutionListeners(listeners);
        }
    }

    static List<TransactionWork> suspendedWork() {
        return List.copyOf(SUSPENDED.get());
    }

    /** Returns null outside a transaction. */
    static TransactionWork currentWork() {
        if (!TransactionSynchronizationManager.isActualTransactionActive()) return null;
        if (TransactionSynchronizationManager.isSynchronizationActive()) return findOrRegister(OptionalLong.empty());
        // This is a callback after the completion, which still uses the transaction's connection.
        for (var observed : OBSERVED.get().values()) {
            if (observed.isOver()) return observed;
        }
        var over = new TransactionWork(OptionalLong.empty());
        over.finish();
        over.failures.report();
        return over;
    }

    @Override
    public void beforeBegin(TransactionExecution transaction) {
        BEGAN_NANOS.set(System.nanoTime());
    }

    @Override
    public void afterBegin(TransactionExecution transaction, Throwable failure) {
        if (failure != null || transaction.isNested() || !TransactionSynchronizationManager.isSynchronizationActive())
            return;
        var isolation = TransactionSynchronizationManager.getCurrentTransactionIsolationLevel();
        boolean readsUncommitted = Objects.equals(isolation, TransactionDefinition.ISOLATION_READ_UNCOMMITTED);
        // An outer transaction of another manager keeps its connection, through which this one could read.
        boolean mayFill = !readsUncommitted && SUSPENDED.get().isEmpty();
        var work = findOrRegister(mayFill ? OptionalLong.of(BEGAN_NANOS.get()) : OptionalLong.empty());
        // The transaction of another manager may share the callbacks of an outer one, which then reports the failures.
        if (!OBSERVED.get().containsValue(work)) OBSERVED.get().put(transaction, work);
    }

    /** This follows all of the transaction's callbacks, so an exception skips none of them, and reaches the caller. */
    @Override
    public void afterCommit(TransactionExecution transaction, Throwable failure) {
        var work = OBSERVED.get().remove(transaction);
        if (work == null) return;
        if (failure == null) work.failures.report();
        else work.failures.log();
    }

    @Override
    public void afterRollback(TransactionExecution transaction, Throwable failure) {
        var work = OBSERVED.get().remove(transaction);
        if (work != null) work.failures.log();
    }

    private static TransactionWork findOrRegister(OptionalLong beganNanos) {
        for (var registered : TransactionSynchronizationManager.getSynchronizations()) {
            if (registered instanceof Completion own) return own.work;
        }
        var work = new TransactionWork(beganNanos);
        TransactionSynchronizationManager.registerSynchronization(new Completion(work));
        return work;
    }

    private record Completion(TransactionWork work) implements TransactionSynchronization {
        /** Other callbacks may tell the world of the commit, so the evictions come first. */
        @Override
        public int getOrder() {
            return HIGHEST_PRECEDENCE;
        }

        @Override
        public void suspend() {
            SUSPENDED.get().add(work);
            work.wasSuspended = true;
        }

        @Override
        public void resume() {
            SUSPENDED.get().remove(work);
        }

        @Override
        public void savepoint(Object savepoint) {
            work.noteSavepoint(savepoint);
        }

        @Override
        public void savepointRollback(Object savepoint) {
            work.rollBack(savepoint);
        }

        @Override
        public void beforeCompletion() {
            if (!hasJta && !OBSERVED.get().containsValue(work))
                TransactionSynchronizationManager.registerSynchronization(new LastCallback(work.failures));
        }

        @Override
        public void afterCommit() {
            if (work.hasKnownBeginning() || !hasJta) work.finish();
        }

        /** It also evicts after a failure, because a commit that reports an error may have taken effect. */
        @Override
        public void afterCompletion(int status) {
            if (status != STATUS_COMMITTED) work.rollBack(null);
            work.finish();
            if (!OBSERVED.get().containsValue(work)) work.failures.log();
        }
    }
}
