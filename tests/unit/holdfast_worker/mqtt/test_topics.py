"""Names of devices in topics."""

from __future__ import annotations

import pytest
from holdfast_worker.mqtt.topics import NOBODY, Settings, spelling


@pytest.mark.parametrize(
    "name", ["%", "a:b c", "$SYS", "\u00fc", "a/shadow/update/+/#%2F\0\x7f\uffff\U0010fffe"], ids=ascii
)
def test_any_name_is_one_level_that_leads_back_to_it(name):
    """It has nothing for which a broker would close the bridge's connection."""
    settings, level = Settings(), spelling(name)
    assert settings.address_of(settings.topic(level, "get")).device == name
    assert level != NOBODY
    assert not set(level) & set("/+#\0\x7f\uffff\U0010fffe")


@pytest.mark.parametrize("prefix", ["", "/things", "things/", "a/+", "#", "$SYS/a", "a\n", "x" * 257])
def test_a_prefix_must_be_a_plain_topic(prefix):
    """The shell makes /things of "$aws/things"."""
    with pytest.raises(ValueError, match="prefix"):
        Settings(prefix)
