package holdfast.spring;

import holdfast.client.HoldfastException;
import holdfast.v1.CacheGrpc;
import holdfast.v1.CacheOuterClass.GetRequest;
import io.grpc.Deadline;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;

/**
 * Reads one key of each cache. A failure is DEGRADED and not DOWN, because the application goes on without its caches,
 * and must not be restarted or taken out of service for that.
 */
record CacheHealth(Collection<HoldfastCacheManager> managers) implements HealthIndicator {
    private static final long TIMEOUT_MS = 2000;

    @Override
    public Health health() {
        var deadline = Deadline.after(TIMEOUT_MS, TimeUnit.MILLISECONDS);
        try {
            managers.forEach(manager -> check(manager, deadline));
            return Health.up().build();
        } catch (StatusRuntimeException | HoldfastException failure) {
            return Health.status("DEGRADED")
                    .withDetail("error", failure.getMessage())
                    .build();
        }
    }

    private static void check(HoldfastCacheManager manager, Deadline deadline) {
        var stub = CacheGrpc.newBlockingStub(manager.client.channel()).withDeadline(deadline);
        var names = manager.getCacheNames();
        for (var name : names.isEmpty() ? List.of("health") : names) {
            var request = GetRequest.newBuilder();
            request.getKeyBuilder().setKeyText(manager.properties.prefixOf(name));
            try {
                stub.get(request.build());
            } catch (StatusRuntimeException failure) {
                // Before the first cache exists, no key is known that the application may read.
                if (!names.isEmpty() || failure.getStatus().getCode() != Status.Code.PERMISSION_DENIED) throw failure;
            }
        }
    }
}
