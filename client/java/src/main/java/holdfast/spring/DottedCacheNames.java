package holdfast.spring;

import java.util.HashMap;
import java.util.Map;
import org.springframework.boot.context.properties.bind.AbstractBindHandler;
import org.springframework.boot.context.properties.bind.BindContext;
import org.springframework.boot.context.properties.bind.BindHandler;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName;

/** Binds holdfast.caches.user.info.ttl to the cache "user.info". Spring Boot alone would silently ignore it. */
final class DottedCacheNames extends AbstractBindHandler {
    private static final String CACHES = "holdfast.caches";

    DottedCacheNames(BindHandler parent) {
        super(parent);
    }

    @Override
    public Object onSuccess(ConfigurationPropertyName name, Bindable<?> target, BindContext context, Object result) {
        return super.onSuccess(name, target, context, completed(result, context.getBinder()));
    }

    @Override
    public Object onCreate(ConfigurationPropertyName name, Bindable<?> target, BindContext context, Object result) {
        return super.onCreate(name, target, context, completed(result, context.getBinder()));
    }

    private static Object completed(Object bound, Binder binder) {
        if (!(bound instanceof HoldfastProperties properties)) return bound;
        var caches = new HashMap<>(properties.caches());
        var flat = binder.bind(CACHES, Bindable.mapOf(String.class, String.class));
        for (var indexed : flat.orElse(Map.of()).keySet()) {
            var path = indexed.replaceFirst("(\\.\\d+|\\[\\d+])$", ""); // This is an item of value-classes.
            var name = path.substring(0, Math.max(0, path.lastIndexOf('.')));
            if (!name.contains(".")) continue;
            var place = ConfigurationPropertyName.adapt(CACHES + "." + name, '.');
            binder.bind(place, Bindable.of(HoldfastProperties.Cache.class))
                    .ifBound(cache -> caches.putIfAbsent(name, cache));
        }
        return properties.withCaches(caches);
    }
}
