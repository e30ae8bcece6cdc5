"""Generates the stubs, descriptors and OpenAPI file of proto/ (--write), or lists the files that differ.

Directory, proto package and Python import have the same name, so a stub of proto/holdfast_raft/v1 is in
raft/holdfast_raft/v1.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import openapi
from google.protobuf.descriptor_pb2 import FileDescriptorSet, SourceCodeInfo

ROOT = Path(__file__).resolve().parents[2]
OPENAPI = ROOT / "cachenode/holdfast_node/web/openapi.json"
DESCRIPTORS = ROOT / "cachenode/holdfast_node/rpc/descriptors.binpb"
GO_STUBS = ROOT / "client/go/holdfastv1"
HOMES = {"holdfast": "client", "holdfast_raft": "raft", "holdfast_node": "cachenode"}
PROTOC = (sys.executable, "-m", "grpc_tools.protoc", f"-I{ROOT / 'proto'}")


def generate(target: Path) -> None:
    """Runs protoc for all protos, with output to `target`."""
    sources = sorted(str(p.relative_to(ROOT / "proto")) for p in (ROOT / "proto").rglob("*.proto"))
    subprocess.run(
        [
            *PROTOC,
            f"--python_out={target}", f"--grpc_python_out={target}",
            f"--descriptor_set_out={target / 'descriptors'}", "--include_source_info",
            f"--mypy_out=quiet:{target}", f"--mypy_grpc_out=quiet:{target}", *sources,
        ],
        check=True,
        env={**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"},  # mypy-protobuf
    )  # fmt: skip


def go_differences(made: Path, *, write: bool) -> list[Path]:
    """The stubs of the Go module that differ. Its go.mod names the plugins."""
    if not shutil.which("go"):
        print("SKIPPED: the stubs of client/go: Go is not installed", file=sys.stderr)
        return []
    subprocess.run(["go", "build", "-trimpath", "-o", f"{made}/", "tool"], cwd=GO_STUBS.parent, check=True)
    flags = [f for n in ("go", "go-grpc") for f in (f"--plugin={made}/protoc-gen-{n}", f"--{n}_out={made}")]
    subprocess.run([*PROTOC, *flags, *sorted(ROOT.glob("proto/holdfast/v1/*.proto"))], check=True)
    old, new = ({p.name: p.read_bytes() for p in top.rglob("*.pb.go")} for top in (GO_STUBS, made))
    if write:
        shutil.rmtree(GO_STUBS, ignore_errors=True)
        shutil.copytree(made / "holdfast/v1", GO_STUBS)
    return [GO_STUBS / name for name in sorted(old | new) if old.get(name) != new.get(name)]


def for_reflection(descriptors: bytes) -> bytes:
    """Returns the files of the public services, with the only source information that grpcurl shows."""
    files = [each for each in FileDescriptorSet.FromString(descriptors).file if each.package == "holdfast.v1"]
    imported = {name for file in files if file.service for name in file.dependency}
    public = FileDescriptorSet(file=[file for file in files if file.service or file.name in imported])
    for file in public.file:
        commented = [each for each in file.source_code_info.location if each.leading_comments]
        kept = [
            {"path": each.path[:], "span": each.span[:], "leading_comments": each.leading_comments}
            for each in commented
        ]
        file.source_code_info.CopyFrom(SourceCodeInfo(location=kept))
    return public.SerializeToString(deterministic=True)


def is_wanted(path: Path) -> bool:
    """Whether to keep a generated file: messages always, services only if the proto has some."""
    if "_pb2_grpc" not in path.name:
        return True
    base = path.with_name(path.name.split("_pb2_grpc")[0] + "_pb2_grpc.py")
    return "def __init__(self, channel" in base.read_text()


def main() -> int:
    """Entry point. Exit status 1: a committed stub differs."""
    write = "--write" in sys.argv
    with tempfile.TemporaryDirectory() as folder:
        made = Path(folder)
        generate(made)
        differing = go_differences(made / "go", write=write)
        descriptors = (made / "descriptors").read_bytes()
        derived = {OPENAPI: openapi.document(descriptors).encode(), DESCRIPTORS: for_reflection(descriptors)}
        for target, content in derived.items():
            if not target.exists() or target.read_bytes() != content:
                differing.append(target)
                if write:
                    target.write_bytes(content)
        wanted = set()
        for source in sorted(p for p in made.rglob("*_pb2*") if p.is_file() and is_wanted(p)):
            relative = source.relative_to(made)
            target = ROOT / HOMES[relative.parts[0]] / relative
            wanted.add(target)
            if not target.exists() or target.read_bytes() != source.read_bytes():
                differing.append(target)
                if write:
                    target.parent.mkdir(parents=True, exist_ok=True)
                    target.write_bytes(source.read_bytes())
        for home in (ROOT / top / package for package, top in HOMES.items()):
            for stale in sorted(set(home.rglob("*_pb2*.py*")) - wanted):
                if "__pycache__" in stale.parts:
                    continue
                differing.append(stale)
                if write:
                    stale.unlink()
    for path in differing:
        print(f"{'wrote' if write else 'differs'}: {path.relative_to(ROOT)}")
    if differing and not write:
        print("run: make proto")
        return 1
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
