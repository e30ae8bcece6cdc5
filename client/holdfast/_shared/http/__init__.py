"""The HTTP/1.1 server that nodes and workers share (decision 11). The SDK does not import it."""
