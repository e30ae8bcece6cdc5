"""Connects with each of several TLS settings: `python -m tests.release.connecting ENDPOINTS JSON`.

Prints for each the path of its calls, or why it could not connect. It runs with the SDK of a release too.
"""

from __future__ import annotations

import json
import sys
import time

import holdfast

WITHIN_S = 30


def outcome(endpoints: str, tls: holdfast.Tls | bool) -> str:
    try:
        with holdfast.connect_blocking(endpoints, tls=tls, timeout_s=WITHIN_S) as client:
            end = time.monotonic() + WITHIN_S
            while (path := client.get("k").served.path) != "direct" and time.monotonic() < end:
                pass
            return path
    except holdfast.TlsError as error:
        return str(error)


if __name__ == "__main__":
    attempts = [each and holdfast.Tls(*each) for each in json.loads(sys.argv[2])]
    json.dump([outcome(sys.argv[1], tls) for tls in attempts], sys.stdout)
