"""`holdfast write-behind`: creates the jobs that store keys in a table, and settles what they cannot."""

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "managing")
