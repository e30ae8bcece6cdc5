"""Text fields in responses: only for valid UTF-8, and up to a limit."""

from __future__ import annotations

from holdfast.v1 import cache_pb2 as pb
from holdfast_node.rpc import text


def test_binary_values_have_no_text() -> None:
    """An empty value has empty text. An absent value has none."""
    items = [pb.KeyValue(key=b"a", value=b"\xff"), pb.KeyValue(key=b"b")]
    page = pb.ScanResponse(page=pb.ScanPage(items=items))
    put = pb.PutResponse(revision=1)

    text.add_text(page)
    text.add_text(put)

    assert [item.HasField("value_text") for item in page.page.items] == [False, True]
    assert [item.key_text for item in page.page.items] == ["a", "b"]
    assert not put.HasField("previous_text")


def test_the_text_of_a_response_is_limited() -> None:
    """Values above the limit stay bytes. Later, smaller values still get text."""
    large = b"x" * (text.TEXT_BYTES_MAX - 10)
    results = [pb.Result(value=large), pb.Result(value=large), pb.Result(value=b"small")]
    response = pb.TxnResponse(result=pb.TxnResult(results=results))

    text.add_text(response)

    assert [result.HasField("value_text") for result in response.result.results] == [True, False, True]


def test_an_event_gets_text_beside_its_bytes() -> None:
    """This covers key, value and previous value."""
    event = pb.Event(kind=pb.Event.KIND_PUT, key=b"k", value=b"v", previous=b"\xfe", revision=3)

    found = pb.Event.FromString(*text.events_with_text([event.SerializeToString()]))

    assert (found.key_text, found.value_text, found.HasField("previous_text")) == ("k", "v", False)
    assert (found.key, found.value, found.previous, found.revision) == (b"k", b"v", b"\xfe", 3)
