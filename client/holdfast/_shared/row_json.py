"""What `Cached` and a write-behind job must agree on: marks that say what a JSON string stands for.

A mark is white space right before the string, so every other reader sees plain JSON.
"""

from typing import Final

AS_BASE64: Final = b"\r\t\r"
"""Bytes, in either alphabet of base64."""
AS_TEXT: Final = b"\r \r"
"""In a field: bytes that are this text in UTF-8. As a whole value: this text, without JSON's quotes."""
