"""Reads certificate files, and reads them again after they were replaced.

Invariant: `current` is always a set that was read together and passed all checks. Files are replaced one by
one, so a new certificate may be beside the old key for a moment; the previous set stays until both fit.
"""

from __future__ import annotations

import base64
import logging
import math
import os
import ssl
import time
from collections.abc import Callable
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

import grpc

from holdfast._shared import system
from holdfast._shared.network import x509
from holdfast._shared.network.settings import Tls

log = logging.getLogger("holdfast")

FILE_BYTES_MAX: Final = 4 << 20  # the bundle of a system has about 200 KiB
# A fallback for Pythons that find no CAs, as in a small container or python.org's build for macOS.
_GRPCIO_ROOTS: Final = Path(grpc.__file__).parent / "_cython" / "_credentials" / "roots.pem"
_CERTIFICATE, _KEY = b"CERTIFICATE-----", b"PRIVATE KEY-----"

# The encoded OIDs of RSA, P-256 and P-384. `ssl` takes other keys too, but handshakes of gRPC fail with them.
_KEY_KINDS: Final = tuple(
    map(bytes.fromhex, ("06092a864886f70d010101", "06082a8648ce3d030107", "06052b81040022"))
)


class CredentialsError(Exception):
    """The certificate files cannot be used.

    The message gives the cause and the remedy, and `field` names the affected field of `Pem`.
    """

    def __init__(self, field: str, message: str) -> None:
        super().__init__(message)
        self.field = field


class Pem(NamedTuple):
    """The contents of the PEM files, with None for a file not given. Only a node has `client_ca`."""

    ca: bytes | None
    cert: bytes | None
    key: bytes | None
    client_ca: bytes | None

    def __repr__(self) -> str:
        return "<Pem>"  # tracebacks with variables must not show the key


class Credentials(NamedTuple):
    """The loaded certificate files, as PEM bytes for gRPC and as an `ssl` context for connecting."""

    pem: Pem
    client_context: ssl.SSLContext
    server_name: str | None


class CredentialFiles:
    """A set of certificate files that can be reloaded, keeping the last valid version in `current`.

    Attributes:
        reload_error: Why the files on disk are not in use, or "" if they are.
    """

    def __init__(
        self,
        settings: Tls,
        check: Callable[[CredentialFiles, Credentials], None] | None = None,
        client_ca: str = "",
    ) -> None:
        """Reads the files. Raises CredentialsError, as `check` does for credentials that it rejects."""
        if settings.key and not settings.cert:
            raise CredentialsError("cert", "a key is given, but no certificate: give both")
        ca = settings.ca or ssl.get_default_verify_paths().cafile or _roots_of_grpc_variable()
        given = {
            "ca": ca,
            "cert": settings.cert,
            "key": settings.key or settings.cert,
            "client_ca": client_ca,
        }
        self.paths = {field: _path(field, name) for field, name in given.items() if name}
        self._server_name = settings.server_name
        self._check = check
        self.reload_error = ""
        self._loaded: Pem
        self._load_again_at = math.inf
        self.current = self._load(self._read())

    def reload(self) -> Credentials:
        """Rereads the files and returns their credentials, or the previous ones if they are unusable."""
        try:
            pem = self._read()
            if pem != self._loaded or system.wall() > self._load_again_at:
                self.current = self._load(pem)
        except CredentialsError as error:
            if str(error) != self.reload_error:
                log.warning("tls.reload_failed: %s. The previous certificates stay in use", error)
            self.reload_error = str(error)
        else:
            self.reload_error = ""
        return self.current

    def context(self, *, server: bool, trusts_clients: bool = False) -> ssl.SSLContext:
        """Creates a TLS context from the current files. Raises CredentialsError."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.options |= ssl.OP_NO_RENEGOTIATION
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate may be the anchor, as in gRPC
        ca, cert, key, client_ca = (self.paths.get(field) for field in Pem._fields)
        for field, path in (("ca", ca), ("client_ca", client_ca if trusts_clients else None)):
            try:
                if path is not None:
                    context.load_verify_locations(path)
                elif field == "ca":
                    context.load_default_certs()
                    if not context.get_ca_certs() and _GRPCIO_ROOTS.is_file():
                        context.load_verify_locations(_GRPCIO_ROOTS)
            except OSError:
                raise CredentialsError(field, f"{path} is damaged: copy the CA certificates again") from None
        try:
            if cert is not None:
                context.load_cert_chain(cert, key, password="")
        except OSError as error:
            if getattr(error, "reason", "") in {"KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED"}:
                raise CredentialsError(
                    "key",
                    f"{key} is not the key of {cert}: use the pair that was made together, and put"
                    " intermediates behind the certificate",
                ) from None
            raise CredentialsError(
                "cert", f"{cert} or {key} cannot be used ({error}): issue them again"
            ) from None
        return context

    def _read(self) -> Pem:
        return Pem(*(_content(f, self.paths[f]) if f in self.paths else None for f in Pem._fields))

    def _load(self, pem: Pem) -> Credentials:
        ca, load_again_at = _valid_now(pem.ca)
        if ca is not None and _CERTIFICATE not in ca:
            clock = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime())
            raise CredentialsError(
                "ca",
                f"every CA in {self.paths['ca']} has expired or is not valid yet: get the present one, or"
                f" correct this machine's clock, which shows {clock}",
            )
        credentials = Credentials(pem._replace(ca=ca), self.context(server=False), self._server_name)
        credentials.client_context.set_alpn_protocols(["h2"])
        if pem.cert is not None:
            first = base64.b64decode(pem.cert.partition(_CERTIFICATE)[2].partition(b"-----")[0] + b"==")
            if not any(kind in first for kind in _KEY_KINDS):
                message = f"{self.paths['cert']} has a kind of key that gRPC lacks: use RSA, P-256 or P-384"
                raise CredentialsError("cert", message)
            if not all(fields.can_sign for _, fields in islice(x509.fields_in(pem.cert), 1)):
                message = f"{self.paths['cert']} lacks the key usage digitalSignature: issue one with it"
                raise CredentialsError("cert", message)
        if self._read() != pem:  # `ssl` reads the files itself
            raise CredentialsError("cert", "the certificate files changed while they were read: try again")
        if self._check is not None:
            self._check(self, credentials)
        self._loaded, self._load_again_at = pem, load_again_at
        return credentials


def _roots_of_grpc_variable() -> str | None:
    name = os.environ.get("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", "")
    return name if Path(name).is_file() else None


def _valid_now(bundle: bytes | None) -> tuple[bytes | None, float]:
    """Returns the bundle without the CAs that are not valid now, and when that will next change.

    Given two copies of a CA, gRPC's BoringSSL uses the first, even if only the second is valid.
    """
    now, changes, valid = system.wall(), [math.inf], bundle or b""
    for text, fields in x509.fields_in(valid):
        changes += [moment for moment in (fields.valid_from, fields.valid_until) if moment >= now]
        if not fields.valid_from <= now <= fields.valid_until:
            valid = valid.replace(text, b"")
    return bundle and valid, min(changes)


def _path(field: str, name: str | os.PathLike[str]) -> Path:
    """Returns a file's absolute path, because the program may change its working directory.

    Symbolic links are not resolved, because they can be replaced too.
    """
    if "-----BEGIN" in str(name) or "\0" in str(name):
        raise CredentialsError(field, "give the name of the file, not its content")
    return Path(os.path.expanduser(name)).absolute()  # noqa: PTH111 - Path raises for an unknown user


def _content(field: str, path: Path) -> bytes:
    try:
        if path.stat().st_size > FILE_BYTES_MAX or not path.is_file():
            raise CredentialsError(field, f"{path} is not a regular file of at most {FILE_BYTES_MAX} bytes")
        data = path.read_bytes()
    except OSError as error:
        raise CredentialsError(field, f"cannot read {path}: {error.strerror}") from None
    if (_KEY if field == "key" else _CERTIFICATE) not in data:
        what = "private key" if field == "key" else "certificate"
        raise CredentialsError(
            field,
            f"{path} has no {what} in PEM form (-----BEGIN ...): give the file with the {what}."
            " Convert DER and PKCS#12 with openssl, and save text as ASCII",
        )
    if field == "key" and (b"BEGIN ENCRYPTED" in data or b"4,ENCRYPTED" in data):
        raise CredentialsError(
            field, f"{path} has a password: remove it with `openssl pkey -in FILE -out NEW`"
        )
    return data.removeprefix(b"\xef\xbb\xbf")
