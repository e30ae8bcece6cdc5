"""Made-up settings for large fleets, and a way to run a command against their cluster."""

from __future__ import annotations

import asyncio
import hashlib
import subprocess
import sys

from tests.integration.process_cluster import ProcessCluster

TIMEOUT_S = 600.0
ZONES = ("Europe/Oslo", "Europe/Lisbon", "America/Denver", "Asia/Seoul", "Africa/Nairobi")


def key_of(number: int) -> bytes:
    return b"lamp/%014d" % number


def settings_of(number: int) -> bytes:
    """Returns about 250 bytes of JSON that are derived from the number."""
    drawn = hashlib.sha256(b"%d" % number).digest()
    return (
        f'{{"account":"{drawn[:6].hex()}","brightness":{drawn[6] % 101},"volume":{drawn[7] % 11},'
        f'"firmware":"3.{drawn[8] % 5}.{drawn[9] % 10}","time_zone":"{ZONES[drawn[10] % len(ZONES)]}",'
        f'"report_interval_s":{30 << drawn[11] % 5},"target_celsius":{15 + drawn[12] % 12},'
        f'"quiet_hours":{{"from":{18 + drawn[13] % 6},"until":{drawn[14] % 9}}},"room":{drawn[15]},'
        f'"update_channel":"{"beta" if drawn[16] < 20 else "stable"}","log_level":"warning",'
        f'"changed_at":{1790000000 + int.from_bytes(drawn[17:20])}}}'
    ).encode()


async def command(cluster: ProcessCluster, line: str) -> None:
    words = [sys.executable, "-m", "holdfast_cli", *line.split()]
    environment = cluster.environment | {"HOLDFAST_ENDPOINTS": cluster.endpoints}
    done = await asyncio.to_thread(subprocess.run, words, env=environment, capture_output=True, text=True)
    assert not done.returncode, f"{line}: {done.stderr}"
