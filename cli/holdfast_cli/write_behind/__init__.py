"""`holdfast write-behind`: creates jobs that store keys in a table, and resolves their failures."""

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "managing")
