"""`holdfast follow`: makes a namespace follow a table of a database."""

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "managing", "settings")
