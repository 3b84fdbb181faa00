"""Certificates for tests.

authority = Authority(tmp_path)
server = authority.issue("broker", mutual=True)  # TlsSettings; options(server) gives the flags
alice = authority.issue("alice")                 # its common name is alice
Client(url, **client_arguments(alice))
"""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from magnetar.enums import TlsMode
from serverlib.runtime.tls import TlsSettings


class Authority:
    """A certificate authority with its files in `folder`; `path` has its own certificate."""

    def __init__(self, folder: Path, parent: Authority | None = None) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._folder = folder
        self._authority = parent._authority.create_child_ca() if parent else trustme.CA()
        self.path = str(folder / "ca.pem")
        self._authority.cert_pem.write_to_path(self.path)

    def issue(
        self,
        name: str,
        hosts: tuple[str, ...] = ("127.0.0.1", "localhost"),
        *,
        mutual: bool = False,
        mode: TlsMode = TlsMode.REQUIRED,
        not_after: datetime | None = None,
    ) -> TlsSettings:
        """Write a certificate for servers and clients, replacing an earlier one of this name."""
        issued = self._authority.issue_cert(*hosts, common_name=name, not_after=not_after)
        certificate, key = (str(self._folder / f"{name}.{kind}") for kind in ("pem", "key"))
        issued.cert_chain_pems[0].write_to_path(certificate)
        issued.private_key_pem.write_to_path(key)
        return TlsSettings(certificate, key, self.path, self.path if mutual else "", mode)

    def issue_for_servers(self, name: str, key: Any) -> TlsSettings:
        """Write a certificate with this key that allows no client authentication."""
        files = self.issue(name)
        usual = x509.load_pem_x509_certificate(Path(files.certificate).read_bytes())
        now, day = datetime.now(UTC), timedelta(1)
        builder = x509.CertificateBuilder(
            usual.issuer, usual.subject, key.public_key(), 1, now - day, now + day
        )
        for extension in (
            usual.extensions.get_extension_for_class(x509.SubjectAlternativeName).value,
            x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.SERVER_AUTH]),
        ):
            builder = builder.add_extension(extension, False)
        signer = serialization.load_pem_private_key(self._authority.private_key_pem.bytes(), None)
        pem = serialization.Encoding.PEM
        Path(files.certificate).write_bytes(builder.sign(signer, hashes.SHA256()).public_bytes(pem))
        Path(files.key).write_bytes(
            key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        )
        return files


def options(tls: TlsSettings) -> list[str]:
    """Return the command-line options of a server with these settings."""
    return [
        f"--tls-certificate={tls.certificate}",
        f"--tls-key={tls.key}",
        f"--tls-mode={tls.mode}",
        f"--tls-trust-certs={tls.trust_certs}",
        f"--tls-client-ca={tls.client_ca}",
    ]


def client_arguments(tls: TlsSettings) -> dict[str, Any]:
    """Return the arguments of a `Client` that presents this certificate."""
    return {
        "tls_trust_certs_file_path": tls.trust_certs,
        "tls_certificate_file_path": tls.certificate,
        "tls_private_key_file_path": tls.key,
    }
