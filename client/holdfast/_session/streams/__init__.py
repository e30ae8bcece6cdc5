"""The streams of a session to its nodes: frames, their answers, and whether a node is alive."""
