"""The compiled build: mypyc turns the modules on a request's path into C (docs/decisions/0012).

    HATCH_BUILD_HOOKS_ENABLE=1 pip install '.[server]'

It needs a C compiler and Python's headers. pyproject.toml lists the modules. Without the variable, this file
is not used. The wheel keeps all sources, and Python prefers the compiled module beside each.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

LIBRARY = "holdfast_compiled"
"""All code is in one library, so that modules call each other directly."""


class CompiledBuild(BuildHookInterface):  # type: ignore[type-arg]  # its arguments are hatchling's internals
    """Compiles a copy of the packages, so that the checkout stays interpreted."""

    def initialize(self, _version: str, build_data: dict[str, Any]) -> None:
        self._folder = folder = Path(tempfile.mkdtemp(prefix="holdfast-build-"))
        for package in self.build_config.packages:
            shutil.copytree(Path(self.root, package), folder / Path(package).name)
        shutil.copy(Path(self.root, "pyproject.toml"), folder)
        modules = sources(folder, self.config["modules"], self.config["but"])
        subprocess.run([sys.executable, __file__, *modules], cwd=folder, check=True)  # noqa: S603 - this file
        for built in (*folder.glob("*.so"), *folder.glob("holdfast*/**/*.so")):
            build_data["force_include"][str(built)] = str(built.relative_to(folder))
        build_data.update(pure_python=False, infer_tag=True)

    def finalize(self, *_: object) -> None:
        shutil.rmtree(self._folder)


def sources(folder: Path, patterns: list[str], but: list[str]) -> list[str]:
    """The files that the patterns name. Raises FileNotFoundError, so that a moved one is not left out."""
    found: list[str] = []
    for pattern in patterns:
        paths = sorted(folder.glob(f"{pattern}.py"))
        if not paths:
            raise FileNotFoundError(f"no module is named {pattern}: correct `modules` in pyproject.toml")
        found += [str(path.relative_to(folder)) for path in paths if path.stem != "__init__"]
    return [name for name in found if name.removesuffix(".py") not in but]


def compile_here(modules: list[str]) -> None:
    """Leaves each compiled module beside its source."""
    from mypyc.build import mypycify
    from setuptools import setup
    from setuptools.command.build_ext import build_ext

    class OnAllCores(build_ext):
        """setuptools compiles the files of one library one after the other."""

        def build_extensions(self) -> None:
            one = self.compiler.compile

            def each(files: list[str], **options: Any) -> list[str]:
                with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
                    made = pool.map(lambda file: one([file], **options), files)
                    return [name for names in made for name in names]

            self.compiler.compile = each
            super().build_extensions()

    level = os.environ.get("MYPYC_OPT_LEVEL", "2")
    lenient = ["--follow-imports=silent", "--no-warn-unused-ignores"]  # newer libraries have other types
    built = mypycify(
        [*lenient, *modules], multi_file=True, opt_level=level, debug_level="0", group_name=LIBRARY
    )
    Path("pyproject.toml").unlink()  # it was for mypy
    arguments = ["--quiet", "build_ext", "--inplace"]
    setup(
        name="holdfast",
        packages=[],
        ext_modules=built,
        cmdclass={"build_ext": OnAllCores},
        script_args=arguments,
    )


if __name__ == "__main__":
    compile_here(sys.argv[1:])
