"""Forwards `python -m holdfast.cli`, and scripts installed by earlier releases, to `holdfast_cli`."""

from holdfast_cli import main

if __name__ == "__main__":
    main()
