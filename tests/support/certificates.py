"""Certificates for one test, made by `openssl`."""

import shutil
import ssl
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from .resp import Connection

CONFIG = """
[req]
distinguished_name = any
[any]
commonName = supplied
[ca]
default_ca = test
[test]
database = index
new_certs_dir = .
rand_serial = yes
default_md = sha256
policy = any
unique_subject = no
copy_extensions = copy
x509_extensions = ids
[ids]
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid
"""
VALID = ("20200101000000Z", "21000101000000Z")
EXPIRED = ("20200101000000Z", "20210101000000Z")
FUTURE = ("20990101000000Z", "21000101000000Z")
ECDSA = "ec -pkeyopt ec_paramgen_curve:P-256"


def der(tag, content):
    length = len(content).to_bytes(1 + (len(content) > 255), "big")
    return bytes([tag] if len(content) < 128 else [tag, 128 + len(length)]) + length + content


def der_items(sequence):
    def bounds(at):
        start = at + 2 + max(sequence[at + 1] - 128, 0)
        return start, start + (int.from_bytes(sequence[at + 2 : start], "big") or sequence[at + 1])

    items, (at, end) = [], bounds(0)
    while at < end:
        items.append(sequence[at : bounds(at)[1]])
        at += len(items[-1])
    return items


@dataclass
class Identity:
    """A certificate, its key, and the certificate of the CA that issued it."""

    cert: Path
    key: Path
    ca: Path

    @property
    def settings(self):
        return {"tls.cert_file": str(self.cert), "tls.key_file": str(self.key), "tls.ca_file": str(self.ca)}

    @property
    def der(self):
        return ssl.PEM_cert_to_DER_cert(self.cert.read_text())


class Authority:
    """A CA in a new directory. Its own certificate, `root`, also serves as a self-signed one."""

    def __init__(self, directory, dates=VALID):
        if shutil.which("openssl") is None:
            pytest.skip("openssl is not installed")
        self.directory, self.cert = directory, directory / "ca.crt"
        directory.mkdir()
        (directory / "config").write_text(CONFIG)
        (directory / "index").touch()
        extensions = ["basicConstraints=critical,CA:TRUE", "keyUsage=keyCertSign,digitalSignature"]
        self.root = self.sign("ca", [*extensions, "subjectAltName=IP:127.0.0.1"], dates, ECDSA, "-selfsign")

    def issue(self, name, names="IP:127.0.0.1,DNS:localhost", usage="serverAuth", dates=VALID, key=ECDSA):
        return self.sign(name, [f"subjectAltName={names}", f"extendedKeyUsage={usage}"], dates, key, "-cert ca.crt")

    def issue_version_1(self, name, **options):
        """OpenSSL 3.2 and later make none, so this strips a certificate and signs it again."""
        identity = self.issue(name, **options)
        signed, algorithm, _ = der_items(identity.der)
        signed = der(0x30, b"".join(der_items(signed)[1:7]))
        (self.directory / "signed").write_bytes(signed)
        self.openssl("dgst -sha256 -sign ca.key -out signature signed")
        signature = der(3, b"\0" + (self.directory / "signature").read_bytes())
        identity.cert.write_text(ssl.DER_cert_to_PEM_cert(der(0x30, signed + algorithm + signature)))
        return identity

    def sign(self, name, extensions, dates, key, issuer):
        added = " ".join(f"-addext {extension}" for extension in extensions)
        subject = f"/CN={self.directory.name}-{name}"
        self.openssl(f"req -config config -newkey {key} -nodes -keyout {name}.key -out csr -subj {subject} {added}")
        period = "-startdate {} -enddate {}".format(*dates)
        self.openssl(f"ca -config config -batch -notext -keyfile ca.key {issuer} -in csr -out {name}.crt {period}")
        return Identity(self.directory / f"{name}.crt", self.directory / f"{name}.key", self.cert)

    def openssl(self, line):
        ended = subprocess.run(
            ["openssl", *line.split()], cwd=self.directory, capture_output=True, timeout=60, check=False
        )
        assert ended.returncode == 0, ended.stderr

    def context(self, identity=None):
        """For a client that trusts this CA."""
        context = ssl.create_default_context(cafile=self.cert)
        if identity is not None:
            context.load_cert_chain(identity.cert, identity.key)
        return context


def connect(address, context):
    """A TLS connection that reports an end without `close_notify` as an error."""
    connection = Connection(address, timeout=30)
    connection.socket = context.wrap_socket(connection.socket, server_hostname=address[0], suppress_ragged_eofs=False)
    return connection
