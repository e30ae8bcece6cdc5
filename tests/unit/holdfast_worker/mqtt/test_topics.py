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
    assert settings.address_of(settings.topic(name, "get")).device == name
    assert level != NOBODY
    assert not set(level) & set("/+#\0\x7f\uffff\U0010fffe")


@pytest.mark.parametrize(
    ("middle", "device"),
    [
        ("a/shadow/name/b", "a/b"),
        ("a%2Fb%2Fc/shadow", "a/b/c"),
        ("a%2Fb/shadow", None),
        ("a%2Fb/shadow/name/c", None),
        ("a/shadow/name/", None),
        ("/shadow/name/b", None),
    ],
)
def test_a_named_shadow_has_only_one_topic(middle, device):
    """So the broker's rule for its thing protects it."""
    settings = Settings("p", ("named",))
    address = settings.address_of(topic := f"p/{middle}/get")
    assert settings.is_canonical(address) == (device is not None)
    assert device is None or (address.device, settings.topic(device, "get")) == (device, topic)


@pytest.mark.parametrize("prefix", ["", "/things", "things/", "a/+", "#", "$SYS/a", "a\n", "x" * 257])
def test_a_prefix_must_be_a_plain_topic(prefix):
    """The shell makes /things of "$aws/things"."""
    with pytest.raises(ValueError, match="prefix"):
        Settings(prefix)
