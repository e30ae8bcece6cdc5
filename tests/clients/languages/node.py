"""The npm package of client/node."""

import shutil
from pathlib import Path

from tests.clients.languages import DRIVERS, Installed, readme_program
from tests.integration.example_programs import ROOT, need, run

NPM = ("npm", "--no-audit", "--no-fund", "--prefer-offline")


def build(tree: Path, copy: Path) -> Path:
    """Builds the package of a source tree in a copy of it. Returns the package's folder there."""
    need("nodejs npm", shutil.which("node"), shutil.which("npm"))
    package = copy / "client/node"
    outputs = shutil.ignore_patterns("node_modules", "dist", "generated")
    shutil.copytree(tree / "client/node", package, ignore=outputs)
    shutil.copytree(tree / "proto", copy / "proto")
    run(*NPM, "ci", "--prefix", package, cwd=copy)
    return package


def install(home: Path) -> Installed:
    checkout = home / "checkout"
    package = build(ROOT, checkout)
    (home / "package.json").write_text("{}")
    run(*NPM, "pack", package, cwd=home)
    run(*NPM, "install", *home.glob("holdfast-client-*.tgz"), cwd=home)
    (home / "first.mjs").write_text(readme_program(package / "README.md", "js"))
    shutil.rmtree(checkout)  # the project must not need it
    shutil.copy(DRIVERS / "driver.mjs", home)
    return Installed(
        ["node", f"{home}/driver.mjs"], ["node", f"{home}/first.mjs"], "SNAPSHOT device/17/mode eco"
    )
