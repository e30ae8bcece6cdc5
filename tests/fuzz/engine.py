"""Runs one target under atheris. Keeps the first input for each line that raises, and goes on."""

from __future__ import annotations

import gc
import re
import sys
import traceback
from pathlib import Path
from random import Random
from types import FunctionType, ModuleType

import atheris

from tests.fuzz.catalog import Check, load
from tests.fuzz.protobufs import mutate_field

INSTRUMENTED = ["holdfast", "holdfast_raft", "holdfast_node", "h11"]
NARROWED = {
    "client_bytes": r"holdfast_node.network|holdfast._shared.network.direct",
    "grpc_calls": r"holdfast_node.(network|rpc.handlers|requests.call)",
    "other_services": r"holdfast_node.(rpc.(reflection|descriptors|interceptors)|monitoring.health)",
    "peer_stream": r"holdfast_raft.transport.(stream|tls)|holdfast._shared.network.failures",
    "placement_requests": r"holdfast_node.(placement|rpc.placement.(admin|convert)|config.addresses)",
    "prefix_watches": r"holdfast_node.(rpc.(prefix|watch)|requests.watch_link|shard.watch)",
    "unary_requests": r"holdfast_node.(rpc.(unary|convert|text|placement.service)|cache.encoding.operations)",
    "watch_requests": r"holdfast_node.(rpc.(watch|convert|text)|shard.watch|cache.encoding.operations)",
}
"""The modules that guide these targets. Instrumenting a whole node takes half a minute."""
INPUT_BYTES_MAX = 16 << 10
HANG_SECONDS = 10


def mutate(data: bytes, size_max: int, seed: int) -> bytes:
    """Most changes of raw bytes end in protobuf's parser, so two of three change a field instead."""
    if seed % 3 == 0:
        return atheris.Mutate(data, size_max)
    return mutate_field(data, Random(seed), lambda part: atheris.Mutate(part, len(part) + 32))[:size_max]


def attempt(check: Check, data: bytes, findings: Path) -> None:
    try:
        check(data)
    except Exception as error:  # noqa: BLE001 - any exception is a finding
        place = traceback.extract_tb(error.__traceback__)[-1]
        file = findings / f"{type(error).__name__}-{Path(place.filename).stem}-{place.lineno}"
        if not file.exists():
            file.write_bytes(data)
            traceback.print_exc()


def load_instrumented(name: str) -> ModuleType:
    if name not in NARROWED:
        with atheris.instrument_imports(include=INSTRUMENTED):
            return load(name)
    target = load(name)
    for each in gc.get_objects():
        if type(each) is FunctionType and re.match(NARROWED[name], each.__module__ or ""):
            atheris.instrument_func(each)
    return target


def main(name: str, seconds: str, folder: str) -> None:
    target = load_instrumented(name)
    corpus, findings = Path(folder, "corpus"), Path(folder, "findings")
    corpus.mkdir(exist_ok=True)
    for number, seed in enumerate(target.SEEDS):
        (corpus / f"seed-{number}").write_bytes(seed)
    limits = [f"-max_total_time={seconds}", f"-timeout={HANG_SECONDS}", f"-max_len={INPUT_BYTES_MAX}"]
    arguments = [name, str(corpus), f"-artifact_prefix={findings}/", *limits]
    with target.running() as check:
        atheris.Setup(arguments, lambda data: attempt(check, data, findings), custom_mutator=mutate)
        atheris.Fuzz()


if __name__ == "__main__":
    main(*sys.argv[1:])
