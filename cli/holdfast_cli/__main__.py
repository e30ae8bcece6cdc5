"""Makes `python -m holdfast_cli` equivalent to the `holdfast` script."""

from __future__ import annotations

from holdfast_cli import main

if __name__ == "__main__":
    main()
