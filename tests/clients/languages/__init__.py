"""How each client is installed. A module has `install(home) -> Installed`, which may raise Missing.

`home` is an empty folder outside the checkout. The steps are those of the package's README.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

DRIVERS = Path(__file__).parents[1] / "drivers"


class Installed(NamedTuple):
    """Commands that run in any folder.

    Attributes:
        driver: see ../README.md.
        readme: the program of the package's README. It finds the cluster by HOLDFAST_ENDPOINTS.
        prints: a pattern for a line that this program prints from its watch. It need not end by itself.
    """

    driver: list[str]
    readme: list[str] | None = None
    prints: str = ""


def readme_program(readme: Path, language: str) -> str:
    """The first block of code in this language."""
    return re.findall(rf"```{language}\n(.*?)```", readme.read_text(), re.DOTALL)[0]
