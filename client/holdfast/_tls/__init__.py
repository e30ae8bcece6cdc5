"""TLS for the SDK, the command line and the nodes: settings, certificate files, channels, failures."""
