"""Runs every command on a small cluster and describes what programs use: exit codes, JSON, HTTP paths, RPCs.

The cluster is real (`holdfast dev`). The commands run in this process, because starting Python for each of
them would take half a minute.
"""

from __future__ import annotations

import json
import sys
import tempfile
from pathlib import Path
from typing import Final

import grpc
import pytest

from tests.integration.dev_cluster import dev, free_base_port
from tests.integration.process_cluster import eventually
from tests.release import http_output, job_output, protocol_surface
from tests.release.steps import TIMEOUT_S, Described, Step, invoke, pages, run, run_all, shape
from tests.release.stored_cluster import cut_log
from tests.unit.holdfast_cli.console import Console

TXN: Final = json.dumps(
    {
        "compares": [{"key": "a/new", "exists": False}],
        "then": [
            {"put": {"key": "a/new", "value": "1"}},
            {"get": {"key": "a/new"}},
            {"increment": {"key": "a/sum"}},
            {"delete": {"key": "a/new"}},
        ],
    }
)
STANDARD_METHODS: Final = (
    "grpc.health.v1.Health/Check",
    "grpc.health.v1.Health/Watch",
    "grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
)
ROW: Final = '{"key": "a/loaded", "value": "1"}\n'


# `-o json` is added to each. Shards 2 and 3 are split at "m"; the split makes 4 and 5. {...}: see `_places`.
KEYS: Final = (
    Step("put a/1 80 --ttl 1h"),
    Step("put a/1 81 --previous"),
    Step("put base64:/w== base64:/v8="),
    Step("put a/1 82 --if-absent"),
    Step("put a/1"),
    Step("get a/1"),
    Step("get a/1 --level any"),
    Step("get base64:/w=="),
    Step("get a/missing"),
    Step("get a/1 -n nowhere"),
    Step("cas a/1 0 83"),
    Step("cas a/cas 0 1"),
    Step("incr a/count 5"),
    Step("touch a/1 --ttl 2h"),
    Step("touch a/missing --ttl 2h"),
    Step("scan a/"),
    Step("scan a/ --keys-only"),
    Step("scan a/ --count"),
    Step("txn -", TXN),
    Step("txn -", TXN.replace("false", "true"), "a compare fails"),
    Step("load - --format jsonl", ROW),
    Step("load - --format jsonl", ROW + "{}\n", "a bad line"),
    Step("watch a/ --snapshot --count 2"),
    Step("del a/loaded --previous"),
    Step("del a/missing"),
    Step("txn - --dry-run", TXN),
    Step("load - --format jsonl --dry-run", ROW),
    Step("del --prefix a/ --dry-run"),
    Step("del --prefix a/"),
    Step("bench --count 20 --callers 2 --keys 5 --processes 1 --warmup 0"),
)
CLUSTER: Final = (
    Step("cluster status"),
    Step("cluster health"),
    Step("cluster check"),
    Step("shard list"),
    Step("shard show 2"),
    Step("shard show 99"),
    Step("shard locate a/1"),
    Step("shard top --over 0"),
    Step("shard transfer-leader 2 --dry-run"),
    Step("shard split 2 --at g --dry-run"),
    Step("shard split 2 --at g"),
    Step("shard merge 4 5 --dry-run"),
    Step("namespace create solo --replicas 1"),
    Step("node list"),
    Step("node show 1"),
    Step("node add 127.0.0.1:9 --dry-run"),
    Step("node set 2 --weight 50 --dry-run"),
    Step("node cordon 2 --dry-run"),
    Step("node uncordon 2 --dry-run"),
    Step("node drain 2 --dry-run"),
    Step("node remove 2 --dry-run"),
    Step("node show 127.0.0.1"),
    Step("node cordon 127.0.0.1 --force --dry-run"),
    Step("node uncordon 127.0.0.1 --dry-run"),
    Step("node drain 127.0.0.1 --dry-run"),
    Step("node remove 127.0.0.1 --dry-run"),
    Step("namespace list"),
    Step("namespace show default"),
    Step("namespace set default --budget 1GiB --dry-run"),
    Step("namespace delete solo --confirm solo --dry-run"),
    Step("plan list"),
    Step("plan history"),
    Step("plan show 1"),
    Step("plan cancel 1"),
    Step("cluster events --kind node-started"),
    Step("cluster events --kind node-started --node 127.0.0.1"),
    Step("cluster init"),
    Step("namespace set default --leases --dry-run"),
    Step("plan explain"),
    Step("plan limits"),
    Step("plan pause --all --dry-run"),
    Step("plan resume --all --dry-run"),
    Step("cluster upgrade"),
    Step("cluster upgrade --finalize"),
    Step("shard top --keys --over 0"),
    Step("cluster slow"),
    Step("namespace create capped --eviction lru --max-bytes 1GiB --max-keys 1000 --max-rate 1000"),
    Step("namespace set capped --max-bandwidth 1MiB --max-watches 10"),
    Step("namespace set capped --no-compression"),
    Step("namespace show capped"),
    Step("namespace advise capped"),
    Step("namespace delete capped --confirm capped"),
    Step("plan pause --all"),
    Step("recover plan", case="nothing is lost"),
    Step("auth enable", case="without TLS"),
    Step("nonsense"),
)
# `solo` has one replica, which can move. The cluster ends after these.
PLACED: Final = (
    Step("shard move {solo} --from {here} --to {there} --dry-run"),
    Step("shard move {solo} --from {here} --to {here} --dry-run"),
)
STOPPED: Final = (
    Step("wal verify {data}"),
    Step("wal dump {data} --group 3"),
    Step("node reset --data {data} --dry-run"),
)
# These run on the same directory, after its WAL has been damaged.
DAMAGED: Final = (Step("node reset --data {data} --salvage --dry-run"),)
# These run on one node with TLS and rights.
SECURED: Final = (
    Step("role create reader"),
    Step("role create reader", case="again"),
    Step("role grant reader read write -n default --prefix a/"),
    Step("role revoke reader write -n default --prefix a/"),
    Step("role show reader"),
    Step("role show nobody"),
    Step("role list"),
    Step("user create ann --role reader"),
    Step("user grant ann monitor"),
    Step("user revoke ann monitor"),
    Step("user show ann"),
    Step("user show nobody"),
    Step("user list"),
    Step("token create ann --ttl 1h --description test"),
    Step("token list"),
    Step("token show {token}"),
    Step("auth namespace default --authors --audit-writes --refuse-after 1h"),
    Step("auth status"),
    Step("auth whoami"),
    Step("auth whoami --token-file {folder}/wrong.token"),
    Step("put b/1 first"),
    Step("put b/1 second --ttl 1h"),
    Step("history b/1"),
    Step("namespace create lamps --hashed --noevict"),
    Step("device schema --file - -n lamps", '{"properties": {"level": {"maximum": 100}}}'),
    Step("device schema -n lamps"),
    Step("device set lamp level=80 old=1 --label site=oslo -n lamps"),
    Step("device set lamp level=101 -n lamps"),
    Step("device set lamp level=1 --if-revision 99 -n lamps"),
    Step("device unset lamp old -n lamps"),
    Step("device reset lamp old -n lamps"),
    Step("namespace set lamps --index reported/level"),
    Step("namespace show lamps"),
    Step("device sync lamp level=40 -n lamps"),
    Step("device show lamp -n lamps"),
    Step("device show missing -n lamps"),
    Step("device list -n lamps"),
    Step("device list --count -n lamps"),
    Step("device history lamp -n lamps"),
    Step("device set lamp level=70 --if-version 99 -n lamps"),
    Step("device list --where reported/level<50 --count-by labels/site -n lamps"),
    Step("device export {folder}/lamps.json -n lamps"),
    Step("device import {folder}/lamps.json --overwrite --dry-run -n lamps"),
    Step("device import {folder}/lamps.json --overwrite -n lamps"),
    Step("device import {folder}/lamps.json --merge -n lamps"),
    Step("role create lamp"),
    Step("role grant lamp device -n lamps"),
    Step("user create lamps --role lamp"),
    Step("token create lamps --device lamp"),
    Step("token create lamps --devices {folder}/names.txt --key {folder}/lamps.key"),
    Step("token revoke --device lamp"),
    Step("certs revoke --device lamp-1"),
    Step("certs revoke " + "7d" * 32),
    Step("certs ca --dir {folder}/broker"),
    Step("certs client gateway --dir {folder}/broker"),
    Step("certs revoke --earlier {folder}/broker/gateway.crt --dir {folder}/broker"),
    Step("certs crl {folder}/broker.crl --dir {folder}/broker"),
    Step("certs revoked"),
    Step("certs unrevoke --device lamp-1"),
    Step("certs unrevoke " + "7d" * 32),
    Step("token list", case="with devices"),
    Step("device set row level=2 --row-version 8 -n lamps"),
    Step("device set row level=1 --row-version 7 -n lamps"),
    Step("device show row -n lamps"),
    Step(
        "warm --devices --database sqlite:// --query \"SELECT 'row', 9 AS row_version, 3 AS level\" -n lamps"
    ),
    Step("device delete lamp -n lamps"),
    Step("device delete missing -n lamps"),
    Step("device schema --remove -n lamps"),
    Step("simulate-devices --devices 2 --duration 1s -n lamps"),
    Step("warm --file {folder}/rows.jsonl --ttl 1h"),
    Step("shell", "get b/1\n"),
    Step("backup create {folder}/backups"),
    Step("backup list {folder}/backups"),
    Step("backup verify {folder}/backups"),
    Step("backup verify {folder}/dev"),
    Step("backup restore {folder}/backups -n default --as copy --dry-run"),
    Step("backup restore {folder}/backups -n default --as copy"),
    Step("backup restore {folder}/backups -n default"),
    Step("backup restore --abort"),
    Step("user delete ann"),
    Step("role delete reader"),
    Step("auth disable"),
    Step("token revoke {token}"),
    Step("token delete {token}"),
    Step("auth enable"),
)
# These need no cluster.
LOCAL: Final = (
    Step("certs ca --dir {folder}/own"),
    Step("certs node --id 1 localhost --dir {folder}/own"),
    Step("certs client ann --dir {folder}/own"),
    Step("certs client ann --dir {folder}/own", case="again"),
    Step("certs client lamps --device lamp --dir {folder}/own"),
    Step("certs client lamps --devices {folder}/names.txt --mqtt --dir {folder}/own"),
    Step("certs renew ann --dir {folder}/own"),
    Step("certs show --dir {folder}/own"),
    Step("certs ca --rotate --dir {folder}/own"),
    Step("context add one --endpoints {endpoints} --namespace lamps"),
    Step("context use one"),
    Step("context show one"),
    Step("context show missing"),
    Step("context list"),
    Step("context rename one two"),
    Step("context remove two"),
    Step("cluster prepare prod 127.0.0.1 127.0.0.2 127.0.0.3=west --dir {folder}/prod"),
    Step("cluster prepare prod 127.0.0.4 127.0.0.5 127.0.0.6 --dir {folder}/prod"),
    Step("cluster prepare prod 127.0.0.4 127.0.0.5 127.0.0.6 --replace --dir {folder}/prod"),
)


def describe() -> Described:
    """Command line -> exit code and JSON. HTTP path -> status and type. RPC -> whether it is served."""
    with tempfile.TemporaryDirectory() as folder:
        with _dev(Path(folder), "--nodes", "2", "--split-at", "m") as running:
            said = running.facts
            endpoints = ",".join(node["address"] for node in said["nodes"])
            found = {"holdfast dev": {"exit": 0, "json": shape(said)}}
            found |= run_all(KEYS, endpoints)
            # On a busy machine a node may have missed heartbeats for a moment.
            eventually(lambda: run(Step("cluster health"), endpoints)["exit"] == 0, "a healthy cluster")
            found |= run_all(CLUSTER, endpoints)
            places = _places(endpoints)
            found |= run_all(PLACED, endpoints, places)
            found |= pages(said["nodes"][0]["http"])
            found |= _methods(said["nodes"][0]["address"])
            found |= http_output.describe(said["nodes"][0]["address"])
        data = {"data": f"{folder}/node-1/data"}
        found |= run_all(STOPPED, "", data)
        cut_log(Path(data["data"]))
        found |= run_all(DAMAGED, "", data)
    found["holdfast put, outcome unknown"] = {"exit": _exit_code_of_unknown()}
    return found | _secured() | job_output.describe()


def _secured() -> Described:
    with tempfile.TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        places = {"folder": folder}
        Path(folder, "rows.jsonl").write_text(ROW)
        Path(folder, "names.txt").write_text("lamp-1\nlamp-2\n")
        Path(folder, "wrong.token").write_text("wrong")
        with _dev(Path(folder, "dev"), "--nodes", "1", "--secure") as running, patch.context() as client:
            said = running.facts
            client.setenv("HOLDFAST_TLS_CA", said["tls_ca"])
            client.setenv("HOLDFAST_TOKEN", said["token"])
            endpoints = places["endpoints"] = said["nodes"][0]["address"]
            places["token"] = json.loads(invoke(Step("token create admin"), endpoints).stdout)["id"]
            found = {"holdfast dev --secure": {"exit": 0, "json": shape(said)}}
            found |= http_output.describe_secured(endpoints, said["tls_ca"], said["token"])
            found |= run_all(SECURED, endpoints, places)
        patch.setenv("HOLDFAST_CONFIG", f"{folder}/contexts.toml")
        return found | run_all(LOCAL, "", places)


def _places(endpoints: str) -> dict[str, str]:
    """The node of the only shard of `solo`, and another node."""
    (shard,) = json.loads(invoke(Step("shard list -n solo"), endpoints).stdout)
    (here,) = shard["replicas"]
    return {"solo": str(shard["shard"]), "here": str(here), "there": str(3 - here)}


def _methods(address: str) -> Described:
    """Whether a node serves each RPC. A stub may have RPCs that no node serves."""
    paths = [
        f"{service}/{method}"
        for service, methods in protocol_surface.describe()["services"].items()
        for method in methods
    ]
    with grpc.insecure_channel(address) as channel:
        return {f"gRPC {path}": {"served": _is_served(channel, path)} for path in (*paths, *STANDARD_METHODS)}


def _is_served(channel: grpc.Channel, path: str) -> bool:
    call = channel.stream_stream(f"/{path}")(iter([b""]), timeout=TIMEOUT_S)
    try:
        next(call, None)
    except grpc.RpcError as refusal:
        return refusal.code() is not grpc.StatusCode.UNIMPLEMENTED
    finally:
        call.cancel()
    return True


def _exit_code_of_unknown() -> int:
    from holdfast.types import Outcome

    console = Console()
    console.fake.fail_next("put", Outcome.UNKNOWN)
    return console.run("put", "key", "value").exit_code


def _dev(folder: Path, *options: str):
    """Runs a cluster of up to two nodes."""
    return dev(folder, free_base_port(2), *options, command=[sys.executable, "-m", "holdfast_cli"])
