"""The kind of job that connects devices at an MQTT broker with their documents.

See docs/internals/mqtt.md.
"""
