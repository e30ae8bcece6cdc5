"""Runs the image of `make dist` under Docker, with `dev` and with deploy/compose.yaml. Needs root."""

from __future__ import annotations

import gzip
import json
import os
import re
import shlex
import shutil
import sys
import tarfile
from pathlib import Path

import yaml

from tests.developing_guide import example, write_project
from tests.engines.guest import RAFT_TIMING, Guest, booted
from tests.engines.steps import CACHE, DEPLOY, ROOT, Steps, from_conda_forge, run

NODES = ("cache-1", "cache-2", "cache-3")
CLI = "docker compose run --rm --no-TTY cli"
TIMING = " ".join(f"--env {name}={value}" for name, value in RAFT_TIMING.items())
CLIENTS = """
import urllib.request, grpc, holdfast
from holdfast.v1 import cache_pb2, cache_pb2_grpc
with holdfast.connect_blocking(timeout_s=120) as cache:
    cache.put("greeting", "hello")
    print(cache.get("greeting").value.decode())
stub = cache_pb2_grpc.CacheStub(grpc.insecure_channel("127.0.0.1:7400"))
print(stub.Get(cache_pb2.GetRequest(key={"key": b"greeting"}), timeout=120).item.value.decode())
print(urllib.request.urlopen("http://127.0.0.1:7400/").read().decode().split()[0])
"""


def make_files(image: Path) -> Path:
    """The guest's /opt: the image, Compose, deploy/, and what emulation needs changed."""
    files = CACHE / "docker-files"
    shutil.rmtree(files, ignore_errors=True)
    shutil.copytree(DEPLOY, files / "deploy")
    shutil.copy(from_conda_forge("compose", "docker-compose") / "docker-compose", files)
    with gzip.open(image) as packed, (files / "image.tar").open("wb") as plain:
        shutil.copyfileobj(packed, plain)
    # The health checks would take the whole core. `check_health` runs one.
    node = {"healthcheck": {"disable": True}, "environment": RAFT_TIMING}
    (files / "emulation.yaml").write_text(json.dumps({"services": dict.fromkeys(NODES, node)}))
    write_project(files / "service", "empty_namespaces")
    write_project(files / "containers", "cluster", "empty_namespaces")
    install = (sys.executable, "-m", "pip", "install", "--target", files / "libraries")
    run(*install, "--python-version", "3.15", "--only-binary", ":all:", "pytest", "testcontainers")
    return files


def id_of(archive: Path) -> str:
    with tarfile.open(archive) as image:
        return json.load(image.extractfile("manifest.json"))[0]["Config"].removesuffix(".json")


def docker_disk() -> Path:
    """Keeps the loaded layers from one run to the next, because loading takes minutes."""
    disk = CACHE / "docker-data.img"
    if not disk.exists():
        unfinished = disk.with_suffix(".new")
        unfinished.unlink(missing_ok=True)
        run("mke2fs", "-q", "-t", "ext4", unfinished, "16G")
        unfinished.rename(disk)
    return disk


def load(guest: Guest, steps: Steps, image: str) -> None:
    with steps.step("Docker and Compose run") as seen:
        guest.run("""
            mkdir -p /var/lib/docker /usr/libexec/docker/cli-plugins; mount /dev/vdb /var/lib/docker
            rm -rf /var/lib/docker/containers /var/lib/docker/volumes /var/lib/docker/network
            ln -s /opt/docker-compose /usr/libexec/docker/cli-plugins; systemctl start docker
        """)
        seen["docker"] = guest.run("docker version --format '{{.Server.Version}}'")
        seen["compose"] = guest.run("docker compose version --short")
    with steps.step("Docker loads the image") as seen:
        seen["image"] = image[:12]
        guest.run(f"docker image inspect {image} >/dev/null 2>&1 || docker load --quiet --input image.tar")
        guest.run(f"docker tag {image} holdfast; sync")


def check_health(guest: Guest, node: str) -> None:
    """Waits until the command of the compose file's health check succeeds."""
    service = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"][node]
    guest.wait_for(f"docker exec holdfast-{node}-1 sh -c {shlex.quote(service['healthcheck']['test'][1])}")


def greeting(guest: Guest) -> str:
    return guest.run(f"{CLI} get greeting --timeout 2m 2>/dev/null")


def wait_until_healthy(guest: Guest, container: str) -> None:
    """Waits as GitHub's runner does: until the container is no longer starting."""
    status = "docker inspect --format '{{.State.Health.Status}}' " + container
    guest.wait_for(f'[ "$({status})" != starting ]')
    assert guest.run(status) == "healthy"


def run_user_tests(guest: Guest, project: str, options: str) -> None:
    """Runs a project of `make_files` in another container, with these options of `docker run`."""
    mounts = f"--volume /opt/libraries:/libraries --volume /opt/{project}:/project"
    python = "--env PYTHONPATH=/libraries --user root --entrypoint python holdfast"
    assert "2 passed" in guest.run(f"docker run --rm {mounts} {options} {python} -m pytest -q /project")


def play_ci_services(guest: Guest, steps: Steps) -> None:
    """Starts the image with the settings of the guide's examples. No real CI runner takes part."""
    github = yaml.safe_load(example("runs-on"))["jobs"]["test"]["services"]["holdfast"]
    gitlab = yaml.safe_load(example("alias:"))["test"]
    (service,) = gitlab["services"]
    assert github["env"].items() <= service["variables"].items(), "one container stands for both"
    variables = shlex.join(f"--env={name}={value}" for name, value in service["variables"].items())
    network = f"--network ci --network-alias {service['alias']} --publish {github['ports'][0]}"
    with steps.step("the namespace exists when the port opens that GitLab probes"):
        guest.run(f"docker network create ci; docker run -d --init --name dev {network} {variables} holdfast")
        address = guest.run("docker inspect --format '{{.NetworkSettings.Networks.ci.IPAddress}}' dev")
        guest.wait_for(f"(: </dev/tcp/{address}/{service['variables']['HEALTHCHECK_TCP_PORT']}) 2>/dev/null")
        assert "namespace fleet is created" in guest.run("docker logs dev")
    with steps.step("tests with the guide's reset reach the service by its host name"):
        endpoints = gitlab["variables"]["HOLDFAST_ENDPOINTS"]
        run_user_tests(guest, "service", f"--network ci --env HOLDFAST_ENDPOINTS={endpoints}")
    with steps.step("the service is healthy, and the tests reach it through a random port") as seen:
        wait_until_healthy(guest, "dev")
        seen["published"] = guest.run("docker port dev 7400")
        run_user_tests(guest, "service", f"--network host --env HOLDFAST_ENDPOINTS={seen['published']}")
        guest.run("docker rm --force dev")
    with steps.step("the tests pass with the guide's fixture for Testcontainers"):
        # The guest has no network, so it cannot pull Ryuk, the container that cleans up after a crash.
        settings = "--env TESTCONTAINERS_RYUK_DISABLED=true --env TESTCONTAINERS_CONNECTION_MODE=docker_host"
        engine = "--volume /var/run/docker.sock:/var/run/docker.sock --env TC_HOST=127.0.0.1"
        run_user_tests(guest, "containers", f"--network host {engine} {settings}")


def play_development(guest: Guest, steps: Steps) -> None:
    """The clients share the guest's network, so they reach only the published port, as on a laptop."""
    (line,) = re.findall(r"(?m)^\$ docker run (.*)", (ROOT / "docs/clients/testing.md").read_text())
    python = "docker run --rm --network host --entrypoint python holdfast -c"
    with steps.step("the guide's line starts a development cluster on the host's loopback") as seen:
        guest.run(f"docker run --detach --name dev {TIMING} {line}")
        wait_until_healthy(guest, "dev")
        assert "is ready" in guest.run("docker logs dev")
        seen["published"] = guest.run("docker port dev")
        assert seen["published"] == "7400/tcp -> 127.0.0.1:7400"
    with steps.step("the console, the SDK and a generated stub work through that port"):
        assert guest.run(f"{python} {shlex.quote(CLIENTS)}").split() == ["hello", "hello", "<!doctype"]
    with steps.step("`docker stop` ends it cleanly"):
        guest.run("docker stop --time 120 dev & docker wait dev >/tmp/status; wait")
        assert guest.run("cat /tmp/status") == "0"


def play(guest: Guest, steps: Steps) -> None:
    with steps.step("Compose makes the certificates, and starts three nodes on one CPU"):
        guest.run("docker compose run --rm --no-TTY certs; docker compose up --detach")
    with steps.step("they become a cluster, and store a key"):
        guest.run(f"{CLI} cluster init --timeout 3m --wait 10m; {CLI} put greeting hello --timeout 2m")
    with steps.step("a node passes its health check, and does not run as root"):
        check_health(guest, "cache-1")
        assert guest.run("docker exec holdfast-cache-1-1 id -u") == "10001"
    with steps.step("all nodes stop cleanly, and new containers have the data"):
        containers = " ".join(f"holdfast-{node}-1" for node in NODES)
        guest.run("docker compose stop")
        assert guest.run("docker inspect --format '{{.State.ExitCode}}' " + containers).split() == ["0"] * 3
        guest.run("docker compose up --detach --force-recreate")
        assert greeting(guest) == "hello"
    with steps.step("a lost volume is replaced"):
        guest.run(f"""
            docker compose rm --stop --force cache-3
            docker volume rm --force holdfast_node-3
            docker compose up --detach
            {CLI} node replace cache-3 --timeout 2m
        """)
        check_health(guest, "cache-3")


def main() -> None:
    if os.geteuid():
        raise SystemExit("it needs root, to build the guest")
    image = next(ROOT.glob("dist/holdfast-image-*.tar.gz"), None)
    if image is None:
        raise SystemExit("dist/ has no image: run `make dist` first")
    steps, files = Steps("docker"), make_files(image)
    with booted(files, steps.folder, docker_disk()) as guest:
        guest.set_up("cd /opt; export COMPOSE_FILE=deploy/compose.yaml:emulation.yaml")
        load(guest, steps, id_of(files / "image.tar"))
        try:
            play_ci_services(guest, steps)
            play_development(guest, steps)
            play(guest, steps)
        except AssertionError:
            guest.attempt("docker logs --tail 50 dev || docker compose logs --tail 50")
            raise


if __name__ == "__main__":
    main()
