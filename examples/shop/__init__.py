"""One small service on Django, FastAPI and Flask.

`make bench SUITE=outages` runs them while their cache fails.

    GET /products/17          the product
    PUT /products/17/1999     raises its price to 1999; 202: saved, but the cache has not confirmed it yet

DATABASE_URL names PostgreSQL. CACHE_URL chooses the cache: redis://HOST:PORT, or the endpoints of a
Holdfast cluster with the namespace "shop". Holdfast runs with its default options, except that
FOLLOW_TRANSACTIONS, "true" or "false", sets that option of Django's backend.
"""

import logging
import os

logging.basicConfig(format="%(asctime)s %(process)d %(name)s: %(message)s")  # outages are warnings

DATABASE_URL = os.environ.get("DATABASE_URL", "")
CACHE_URL = os.environ.get("CACHE_URL", "")
USES_REDIS = CACHE_URL.startswith("redis://")
FOLLOW_TRANSACTIONS = {"true": True, "false": False}.get(os.environ.get("FOLLOW_TRANSACTIONS", ""))
TTL = 300
REDIS_TIMEOUT = 0.25  # as long as Holdfast waits by default; redis-py's own limit is much longer
