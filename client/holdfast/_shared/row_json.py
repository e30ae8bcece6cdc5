"""What `Cached` and a write-behind job must agree on: marks that say what a JSON string stands for.

A mark is white space next to the string, so every other reader sees plain JSON.
"""

from typing import Final

AS_BASE64: Final = b"\r\t\r"
"""Before bytes, in either alphabet of base64."""
AS_TEXT: Final = b"\r \r"
"""Before a field: bytes that are this text in UTF-8. Before a whole value: this text, without quotes."""
AS_TIME: Final = b"\t "
"""After a datetime."""
