"""Names of devices at the limits of what AWS IoT, Azure IoT Hub and Eclipse Ditto document."""

NAMES = (
    "lamp-17",
    "Lamp-17",
    "admin",  # also a user's name
    "a4:cf:12:00:00:01",
    "A_-:" * 32,  # AWS: 128 of these
    "x-.+%_#*?!(),:=@;$'%41",  # Azure: 128 with these
    'org.eclipse.ditto:"Zoë" <ÿ> {user} [1] a\\b:cleared',
    ":" + "灯" * 255,  # Ditto: 256 characters
    "ÿschema",  # in Latin-1, these are the bytes of the schema's key
    "(node)",
    "site/7/pump",  # with the separator of units
)  # fmt: skip
