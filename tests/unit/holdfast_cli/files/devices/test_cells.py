"""Numbers with an exponent, and the ids that look like them."""

from __future__ import annotations

import pytest
from holdfast._shared.row_errors import RowError
from holdfast_cli.files.devices.cells import value_of


@pytest.mark.parametrize(
    "cell", ["1e-7", "4E-01", "1E+05", "1.5e3", "-2.5E-3", "1e6", "47e-6", "1,234E-05", "1.234e+003"]
)
def test_an_ordinary_exponent_is_a_number(cell):
    assert value_of(cell, "auto", "", has_commas=False) == float(cell.replace(",", "."))


@pytest.mark.parametrize(
    "cell", ["3.52099E+14", "3,52099E+14", "4E+14", "3.5e14", "3.5E+123", "1E3", "12e4", "1e10", "1e-400"]
)
def test_what_may_be_an_id_or_would_lose_its_value_is_refused(cell):
    with pytest.raises(RowError, match=r"rounded|would become"):
        value_of(cell, "auto", "", has_commas=False)


@pytest.mark.parametrize(
    ("cell", "kind"), [("0.12345678901234567891", "number"), ("[0.12345678901234567891]", "auto")]
)
def test_a_number_with_more_digits_than_a_double_is_refused(cell, kind):
    with pytest.raises(RowError, match="would be rounded"):
        value_of(cell, kind, "", has_commas=True)
