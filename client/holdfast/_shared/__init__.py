"""Code that the SDK shares with the node and the command line. The node imports no other private folder."""
