"""The npm package of client/node."""

import json
import shutil
from pathlib import Path

from tests.clients.languages import DRIVERS, Installed, mutated, readme_program
from tests.integration.example_programs import ROOT, need, run

NPM = ("npm", "--no-audit", "--no-fund", "--prefer-offline")


def build(tree: Path, copy: Path, *npm_flags: str) -> Path:
    """Builds the package of a source tree in a copy of it. Returns the package's folder there."""
    need("nodejs npm", shutil.which("node"), shutil.which("npm"))
    package = copy / "client/node"
    outputs = shutil.ignore_patterns("node_modules", "dist", "generated")
    shutil.copytree(tree / "client/node", package, ignore=outputs)
    shutil.copytree(tree / "proto", copy / "proto")
    run(*NPM, "ci", *npm_flags, "--prefix", package, cwd=copy)
    return package


def install(home: Path) -> Installed:
    checkout = home / "checkout"
    package = build(ROOT, checkout, "--ignore-scripts")  # `npm pack` compiles it
    (home / "package.json").write_text("{}")
    run(*NPM, "pack", package, cwd=home)
    versions = json.loads((package / "package.json").read_text())["devDependencies"]
    frameworks = [f"{name}@{versions[name]}" for name in ("keyv", "cache-manager")]
    run(*NPM, "install", *home.glob("holdfast-client-*.tgz"), *frameworks, cwd=home)
    (home / "first.mjs").write_text(readme_program(package / "README.md", "js"))
    shutil.rmtree(checkout)  # the project must not need it
    for source in DRIVERS.glob("*.mjs"):
        shutil.copy(source, home)
    return Installed(
        ["node", f"{home}/driver.mjs"], ["node", f"{home}/first.mjs"], "SNAPSHOT device/17/mode eco"
    )


def plant(installed: Installed, home: Path) -> list[str]:
    project = shutil.copytree(Path(installed.driver[1]).parent, home / "project", symlinks=True)
    source = project / "node_modules/holdfast-client/dist/near/near-cache.js"
    source.write_text(mutated(source, "this.watchOf(key).proofAgeMs < boundMs", "true"))
    return ["node", f"{project}/driver.mjs"]


def build_service(installed: Installed, home: Path) -> list[str]:
    run(*NPM, "install", *Path(installed.driver[1]).parent.glob("holdfast-client-*.tgz"), cwd=home)
    return ["node", f"{home}/service.mjs"]
