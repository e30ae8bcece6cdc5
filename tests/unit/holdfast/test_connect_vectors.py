"""The SDK against client/vectors.json, which the packages of all languages share."""

from __future__ import annotations

import pytest
from holdfast import InvalidError
from holdfast._shared.following import Origin, cluster_to_follow
from holdfast._shared.network.endpoints import find_credentials, parse_endpoints
from holdfast.units import Units

from tests.unit.holdfast.vectors import VECTORS


@pytest.mark.slow
@pytest.mark.parametrize("vector", VECTORS["endpoints"], ids=lambda vector: vector["text"])
def test_endpoints_are_read_as_in_every_language(vector):
    assert list(parse_endpoints(vector["text"])) == vector["addresses"]
    assert (find_credentials(None, vector["text"]) is not None) == vector["tls"]


@pytest.mark.parametrize("text", VECTORS["refused_endpoints"])
def test_wrong_endpoints_are_refused_without_their_password(text):
    with pytest.raises(InvalidError) as raised:
        parse_endpoints(text)
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize("vector", VECTORS["places"], ids=lambda vector: vector["hash"])
def test_keys_have_the_same_places_in_every_language(vector):
    units, key = Units(vector["parts"], vector["separator"].encode(), hashed=True), vector["key"].encode()
    assert units.placed(key) == bytes.fromhex(vector["hash"]) + key


@pytest.mark.parametrize("vector", VECTORS["following"], ids=lambda vector: vector["name"])
def test_a_new_cluster_is_followed_as_in_every_language(vector):
    def origin(text):
        if text in {"dead", None}:
            return None
        name, incarnation = (vector["own"] if text == "untried" else text).split("/")
        return Origin(name, int(incarnation))

    endpoints, learned = ([origin(text) for text in vector[kind]] for kind in ("endpoints", "learned"))
    followed = cluster_to_follow(origin(vector["own"]), endpoints, learned, vector["silent_s"])
    assert followed == origin(vector["follow"])
