package holdfast.client;

/**
 * A {@link Codec} throws this for a value that it could not restore. A {@link LoadingCache} then returns a loaded value to
 * its own caller, and neither stores nor shares it. Writes pass the exception on.
 */
public final class UncacheableValueException extends IllegalArgumentException {
    private static final long serialVersionUID = 1;

    /**
     * @param message is logged, so it should name the type and not the value
     * @param cause may be null
     */
    public UncacheableValueException(String message, Throwable cause) {
        super(message, cause);
    }
}
