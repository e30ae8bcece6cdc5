import pytest
from holdfast._shared.logged_keys import logged_key


def test_a_key_is_named_by_its_prefix_and_the_hash_that_sha256sum_prints():
    assert logged_key(b"user/17") == "user/#27a51f82"
    assert logged_key(b"user/17", prefix=b"us") == "us#27a51f82"


@pytest.mark.parametrize(
    "key", [b"cookie", b"ann@example.com/cart", b"3f9a0c/cart", b"a" * 25 + b"/", b"\xff/"]
)
def test_a_first_part_that_is_no_plain_word_is_not_shown(key):
    assert logged_key(key).startswith("#")


def test_a_prefix_cannot_end_the_line():
    assert logged_key(b"a\n\xff/1", prefix=b"a\n\xff/").startswith("a\\n\\xff/#")
