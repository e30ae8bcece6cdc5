"""The subjects of the contract of caches: each language's own cache, and its adapter to a framework."""

from __future__ import annotations

from urllib.parse import quote

from holdfast._shared.cached_values import LOADING, UNCLAIMED

from tests.clients.driving import PACKAGES, PATIENT_MS, chosen
from tests.integration.process_cluster import eventually

ADAPTERS = {"keyv": "node", "spring": "java", "django": "python"}
LANGUAGES = chosen("python", *PACKAGES)
ALL_SUBJECTS = [*LANGUAGES, *(adapter for adapter, language in ADAPTERS.items() if language in LANGUAGES)]
SUBJECTS = [name for name in ALL_SUBJECTS if name != "django"]
"""Those that share keys and values. Django has keys of its own, and pickles."""
HOUR = 3_600_000
IMPATIENT = {"timeout_ms": None, "outage_timeout_ms": 300}
"""The settings of a client that notices an outage as soon as a user's does."""


class Subject:
    """A client of one language or adapter."""

    def __init__(self, name, driver, prefix, **settings):
        self.name, self.prefix = name, prefix
        self.stored_prefix = f"django:{quote(prefix, safe='')}:" if name == "django" else prefix
        self.client = driver.connect(**{"namespace": "shop", "outage_timeout_ms": PATIENT_MS} | settings)
        self._cache = {"prefix": prefix} | ({"adapter": True} if name in ADAPTERS else {})

    def is_hit(self, key, kind, row):
        """Makes a cached call, which must return what the uncached one would."""
        result = self.client("cached_call", name=key, type=kind, row=row, **self._cache)
        assert result["is_equal"], f"{self.name} has read a wrong {kind} for {row}"
        return not result["has_loaded"]

    def call(self, sample, key=None, text="text"):
        """Makes a cached call with one of the driver's samples as its loader."""
        return self.client(
            "sample_call", name=key or sample.replace(" ", "-"), sample=sample, text=text, **self._cache
        )

    def hang_up(self, key, after_ms):
        self.client("abandoned_call", name=key, after_ms=after_ms, **self._cache)

    def before(self, database, **options):
        """Returns the client, with a cache in front of the database."""
        self.client("cache", ttl_ms=HOUR, url=database.url, **self._cache, **options)
        return self.client

    def stored_key(self, key):
        return self.stored_prefix + (f"{self.prefix}:1:{key}" if self.name == "django" else key)

    def lacks(self, key, judge):
        return judge.get(self.stored_key(key)).value in {None, LOADING, UNCLAIMED}

    def warm(self, key, judge):
        """Reads a row until it is cached. An impatient client may take a busy machine for an outage."""

        def is_cached():
            self.client("get_or_load", keys=[key])
            return not self.lacks(key, judge)

        eventually(is_cached, f"{self.name} caches a row")
