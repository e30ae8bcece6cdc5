"""The simulated fleet behind Mosquitto and the bridge."""

from __future__ import annotations

import asyncio
import json

import pytest
from holdfast_chaos.fleets.stage import Programs, staged
from holdfast_cli.server.mosquitto import PROGRAM, Mosquitto


@pytest.mark.slow
@pytest.mark.skipif(PROGRAM is None, reason="needs mosquitto")
def test_devices_that_speak_mqtt_end_with_their_settings(tmp_path):
    """Also those that hang on the bad setting, and with names that a topic cannot have."""
    line = "simulate-devices --devices 40 --prefix a/b+ --changes 20 --bad mode=eco --duration 2s -o json"
    programs, failures, figures = Programs(("-m", "holdfast_node"), ("-m", "holdfast.cli")), [], {}

    async def simulate(url):
        destinations = {"default": {"broker": url}}
        async with staged(tmp_path, programs, failures, workers=1, destinations=destinations) as stage:
            await stage.workers[0].ready()
            await stage.command("mqtt", "create")
            figures.update(json.loads(await stage.command(*line.split(), "--mqtt", url)))

    with Mosquitto(tmp_path / "broker") as broker:
        asyncio.run(simulate(broker.url))

    assert failures == []
    assert figures["wrong"] == 0
    assert figures["hanging"] > 0
