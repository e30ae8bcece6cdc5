"""What the watch of a fleet makes of an event."""

from holdfast._shared.documents.fleet_changes import change_of


def test_a_deletion_counts_even_if_the_previous_value_is_not_known():
    """A very large delete has no room for them. A key that is known to be no device does not count."""
    assert change_of(b"lamp", None, None, 5).deleted
    assert change_of(b"plain", b"x", None, 5) is None
    assert change_of(b"plain", None, b"", 5) is None
