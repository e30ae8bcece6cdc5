package holdfast.spring;

import java.util.concurrent.Callable;
import org.springframework.cache.Cache.ValueRetrievalException;

/** The failure of a loader, without the key that Spring's own message has. */
final class LoadFailure extends ValueRetrievalException {
    private static final long serialVersionUID = 1;
    private final String cacheName;

    LoadFailure(String cacheName, Object key, Callable<?> loader, Exception cause) {
        super(key, loader, cause);
        this.cacheName = cacheName;
    }

    @Override
    public String getMessage() {
        return "a value of the cache \"" + cacheName + "\" could not be loaded";
    }
}
