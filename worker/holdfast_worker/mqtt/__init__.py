"""The kind of job that connects devices at an MQTT broker with their documents. See docs/design/mqtt.md."""
