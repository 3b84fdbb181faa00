"""The authorities that a client trusts, and the certificate that it presents."""

from __future__ import annotations

import os
import pkgutil
import re
import ssl
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from itertools import chain
from pathlib import Path
from typing import Final

from magnetar.errors import InvalidArgument
from magnetar.runtime.pem import CERTIFICATE, load_pair, read_certificates

TRUST_VARIABLE: Final = "MAGNETAR_TLS_TRUST_CERTS"
"""Names the file of certificate authorities if a client was given none."""
SERVER_NAME_VARIABLE: Final = "MAGNETAR_TLS_SERVER_NAME"
_GRPC_VARIABLE: Final = "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"
_HASHED_NAME: Final = re.compile(r"[0-9a-f]{8}\.\d+")


@dataclass(frozen=True, slots=True)
class ClientTls:
    """The `tls_` arguments of a client. The files are read for each new connection."""

    trust_certs: str | None = None
    certificate: str | None = None
    key: str | None = None
    server_name: str | None = None

    def __post_init__(self) -> None:
        if self.key and not self.certificate:
            raise InvalidArgument("tls_private_key_file_path needs tls_certificate_file_path")

    def key_and_chain(self) -> tuple[bytes, bytes] | tuple[None, None]:
        """Checked here, because gRPC does not say what is wrong. Raises InvalidArgument."""
        if not self.certificate:
            return None, None
        return load_pair(
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), self.certificate, self.key or self.certificate
        )


def trusted_roots(path: str | None) -> bytes | None:
    """PEM certificates: those of the file, or of the one that the environment names, else those
    of the system and of gRPC. None leaves the choice to gRPC. Raises InvalidArgument."""
    path = path or os.environ.get(TRUST_VARIABLE)
    if path:
        return read_certificates(path)
    if os.environ.get(_GRPC_VARIABLE):
        return None
    paths = ssl.get_default_verify_paths()  # by SSL_CERT_FILE and SSL_CERT_DIR too
    return _system_roots(paths.cafile, paths.capath)


@lru_cache(maxsize=1)
def _system_roots(file: str | None, folder: str | None) -> bytes | None:
    """gRPC by itself looks only into the list that its package brings, which is taken too."""
    contents = [pkgutil.get_data("grpc._cython", "_credentials/roots.pem") or b""]
    files = [Path(file)] if file else []
    if folder:
        files += [one for one in Path(folder).iterdir() if _HASHED_NAME.fullmatch(one.name)]
    for one in files:
        with suppress(OSError):  # a link into nowhere, or not for everybody
            contents.append(one.read_bytes())
    if not files:  # Windows keeps them elsewhere
        contents += [
            ssl.DER_cert_to_PEM_cert(certificate).encode()
            for certificate in ssl.create_default_context().get_ca_certs(binary_form=True)
        ]
    found = dict.fromkeys(chain.from_iterable(map(CERTIFICATE.findall, contents)))
    return b"\n".join(found) or None
