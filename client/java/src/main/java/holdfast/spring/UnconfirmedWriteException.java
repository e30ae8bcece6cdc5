package holdfast.spring;

/**
 * The cluster has not confirmed an eviction or a put in time, so other instances may still read the old value. It does
 * not mean that a transaction was rolled back: it comes after the commit.
 */
public final class UnconfirmedWriteException extends IllegalStateException {
    private static final long serialVersionUID = 1;

    UnconfirmedWriteException(String message, Throwable cause) {
        super(message, cause);
    }
}
