"""The real CRDs of cert-manager and the Prometheus Operator, and stand-ins for their controllers."""

from __future__ import annotations

import datetime as dt
import json
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from tests.engines.kubernetes.control_plane import apply, get
from tests.engines.steps import CACHE, run
from tests.repo.chart import scrape_job

DEFINITIONS = CACHE / "custom-resources"
# Their Go modules contain the CRDs.
SOURCES = {
    "github.com/cert-manager/cert-manager@v1.19.1": ["deploy/crds/cert-manager.io_certificates.yaml"],
    "github.com/prometheus-operator/prometheus-operator@v0.85.0": [
        f"example/prometheus-operator-crd/monitoring.coreos.com_{kind}.yaml"
        for kind in ("servicemonitors", "podmonitors", "prometheusrules")
    ],
}
LIFETIME = dt.timedelta(days=90)
USAGES = {"server auth": ExtendedKeyUsageOID.SERVER_AUTH, "client auth": ExtendedKeyUsageOID.CLIENT_AUTH}


def download_definitions() -> None:
    DEFINITIONS.mkdir(parents=True, exist_ok=True)
    for module, files in SOURCES.items():
        folder = Path(json.loads(run("go", "mod", "download", "-json", module, cwd=DEFINITIONS))["Dir"])
        for file in files:
            (DEFINITIONS / Path(file).name).write_bytes((folder / file).read_bytes())


class Authority(NamedTuple):
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @classmethod
    def of_the_run(cls) -> Authority:
        certificate = x509.load_pem_x509_certificate(Path("certs/ca.crt").read_bytes())
        return cls(certificate, serialization.load_pem_private_key(Path("certs/ca.key").read_bytes(), None))

    def renewed(self) -> Authority:
        """By default, cert-manager keeps the name and replaces the key."""
        key, name = ec.generate_private_key(ec.SECP256R1()), self.certificate.subject
        now = dt.datetime.now(dt.UTC)
        builder = (
            x509.CertificateBuilder(
                name, name, key.public_key(), x509.random_serial_number(), now, now + LIFETIME
            )
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        )
        return Authority(builder.sign(key, hashes.SHA256()), key)

    @property
    def pem(self) -> str:
        return self.certificate.public_bytes(serialization.Encoding.PEM).decode()


def issue(spec: dict, issuer: Authority) -> None:
    """Fills the secret of a Certificate as a CA issuer would, with nothing that the spec does not ask for."""
    authority, signer = issuer
    assert spec["privateKey"].items() >= {"algorithm": "ECDSA", "size": 256, "encoding": "PKCS8"}.items()
    key = ec.generate_private_key(ec.SECP256R1())
    now = dt.datetime.now(dt.UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, spec["commonName"])]))
        .issuer_name(authority.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now)
        .not_valid_after(now + LIFETIME)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.KeyUsage("digital signature" in spec["usages"], *[False] * 8), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage(USAGES[name] for name in spec["usages"] if name in USAGES), critical=False
        )
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
        )
    )
    if names := spec.get("dnsNames"):
        builder = builder.add_extension(x509.SubjectAlternativeName(map(x509.DNSName, names)), critical=False)
    pem = serialization.Encoding.PEM
    files = {
        "ca.crt": issuer.pem,
        "tls.crt": builder.sign(signer, hashes.SHA256()).public_bytes(pem).decode(),
        "tls.key": key.private_bytes(
            pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        ).decode(),
    }
    metadata = {"name": spec["secretName"]}
    apply(
        {
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "kubernetes.io/tls",
            "metadata": metadata,
            "stringData": files,
        }
    )


def scrape_configs() -> list[dict]:
    """Translates the monitors into jobs of Prometheus, with the targets that discovery would find now."""
    jobs = []
    monitor = get("servicemonitor/holdfast")["spec"]
    subsets = [subset for endpoints in _selected("endpoints", monitor) for subset in endpoints["subsets"]]
    for endpoint in monitor["endpoints"]:
        targets = {
            f"{address['ip']}:{port['port']}": address["targetRef"]["name"]
            for subset in subsets
            for port in subset["ports"]
            if port["name"] == endpoint["port"]
            for address in subset["addresses"]
        }
        tls = {"ca_file": "certs/ca.crt", "server_name": endpoint["tlsConfig"]["serverName"]}
        jobs.append(
            scrape_job(endpoint, targets, "holdfast") | {"scheme": endpoint["scheme"], "tls_config": tls}
        )
    monitor = get("podmonitor/holdfast-worker")["spec"]
    (endpoint,) = monitor["podMetricsEndpoints"]
    targets = {
        f"{pod['status']['podIP']}:{port['containerPort']}": pod["metadata"]["name"]
        for pod in _selected("pods", monitor)
        for port in pod["spec"]["containers"][0]["ports"]
        if port["name"] == endpoint["port"]
    }
    return [*jobs, scrape_job(endpoint, targets, "holdfast")]


def _selected(kind: str, monitor: dict) -> list[dict]:
    return get(kind, "--selector", ",".join(map("=".join, monitor["selector"]["matchLabels"].items())))[
        "items"
    ]
