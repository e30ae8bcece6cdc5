"""`python -m holdfast.cli`, and the script of earlier installations. The command line is `holdfast_cli`."""

from holdfast_cli import main

if __name__ == "__main__":
    main()
