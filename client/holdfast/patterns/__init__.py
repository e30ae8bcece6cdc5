"""Read-through caches, locks, semaphores and rate limits, built on the client.

```python
devices = Cached(client, prefix="device/", load=read_device, ttl=60, stale_for=600)
device = await devices.get(17)
```

Each pattern has a blocking form, and all of them work with the fakes in `holdfast.testing`. See
docs/guide/caching.md and docs/guide/locks.md.
"""

from holdfast.patterns._caches.blocking import BlockingCached
from holdfast.patterns._caches.cached import Cached
from holdfast.patterns._caches.decorator import cached
from holdfast.patterns._caches.switch import bypass
from holdfast.patterns._errors import (
    BadValueError,
    ChangedValueWarning,
    CircuitOpenError,
    InvalidationError,
    LeaseLostError,
    LoadError,
    LoadTimeoutError,
    LockTimeoutError,
    NamespaceEvictsError,
    NotStoredError,
    PatternError,
    StoreError,
)
from holdfast.patterns._loading.entries import Fetched
from holdfast.patterns._loading.metrics import export_metrics
from holdfast.patterns._locks.leases import Lease
from holdfast.patterns._locks.rate_limit import BlockingRateLimit, Decision, RateLimit
from holdfast.patterns._locks.semaphores import BlockingLock, BlockingSemaphore, Lock, Semaphore
from holdfast.patterns._values.serializers import BYTES, JSON, PICKLE, TEXT, Serializer

__all__ = [
    "BYTES",
    "JSON",
    "PICKLE",
    "TEXT",
    "BadValueError",
    "BlockingCached",
    "BlockingLock",
    "BlockingRateLimit",
    "BlockingSemaphore",
    "Cached",
    "ChangedValueWarning",
    "CircuitOpenError",
    "Decision",
    "Fetched",
    "InvalidationError",
    "Lease",
    "LeaseLostError",
    "LoadError",
    "LoadTimeoutError",
    "Lock",
    "LockTimeoutError",
    "NamespaceEvictsError",
    "NotStoredError",
    "PatternError",
    "RateLimit",
    "Semaphore",
    "Serializer",
    "StoreError",
    "bypass",
    "cached",
    "export_metrics",
]
