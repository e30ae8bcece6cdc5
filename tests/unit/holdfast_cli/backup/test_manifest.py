"""A manifest reads back as it was written."""

import pytest
from holdfast.v1 import backup_pb2 as pb
from holdfast_cli.backup.manifest import Image, Manifest


@pytest.mark.filterwarnings("error")  # also protobuf's, which the other tests ignore
def test_bytes_whose_base64_has_a_plus_and_a_slash_are_read_whole():
    awkward = b"\xfb\xff\xfe"
    catalog = pb.Catalog(access={"user/a+b": awkward})
    catalog.namespaces.add(name="fleet", unit_separator=awkward).consumers.add(prefix=awkward)
    image = Image(*[0] * len(Image._fields))._replace(namespace="fleet", start=b"", end=b"")
    written = Manifest(0, "0", False, catalog, (image,)).encode(None)

    assert written.count(b'"+//+"') == 3
    assert Manifest.decode(written, None).catalog == catalog
