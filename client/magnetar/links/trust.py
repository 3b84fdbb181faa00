"""The certificate authorities that a client trusts, and the certificate that it presents."""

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
"""The environment variable that names the default file of certificate authorities."""
SERVER_NAME_VARIABLE: Final = "MAGNETAR_TLS_SERVER_NAME"
_GRPC_VARIABLE: Final = "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"
_HASHED_NAME: Final = re.compile(r"[0-9a-f]{8}\.\d+")


@dataclass(frozen=True, slots=True)
class ClientTls:
    """The arguments of a client that start with `tls_`. The files are read for each new
    connection.
    """

    trust_certs: str | None = None
    certificate: str | None = None
    key: str | None = None
    server_name: str | None = None

    def __post_init__(self) -> None:
        if self.key and not self.certificate:
            raise InvalidArgument("tls_private_key_file_path requires tls_certificate_file_path")

    def key_and_chain(self) -> tuple[bytes, bytes] | tuple[None, None]:
        """Return the client's private key and certificate chain, or two Nones.

        Raises InvalidArgument if the files are invalid. They are checked here because gRPC's own
        error would not say what is wrong.
        """
        if not self.certificate:
            return None, None
        return load_pair(
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), self.certificate, self.key or self.certificate
        )


def trusted_roots(path: str | None) -> bytes | None:
    """Return the trusted certificate authorities as PEM, or None to let gRPC choose.

    They are read from the file at `path`, which defaults to MAGNETAR_TLS_TRUST_CERTS. If neither is
    set, the system's authorities and gRPC's built-in authorities are used. Raises InvalidArgument
    if the file is invalid.
    """
    path = path or os.environ.get(TRUST_VARIABLE)
    if path:
        return read_certificates(path)
    if os.environ.get(_GRPC_VARIABLE):
        return None
    paths = ssl.get_default_verify_paths()  # honours SSL_CERT_FILE and SSL_CERT_DIR
    return _system_roots(paths.cafile, paths.capath)


@lru_cache(maxsize=1)
def _system_roots(file: str | None, folder: str | None) -> bytes | None:
    """Return the system's certificate authorities plus gRPC's built-in authorities, as PEM.

    By default, gRPC would ignore the system's authorities.
    """
    contents = [pkgutil.get_data("grpc._cython", "_credentials/roots.pem") or b""]
    files = [Path(file)] if file else []
    if folder:
        files += [one for one in Path(folder).iterdir() if _HASHED_NAME.fullmatch(one.name)]
    for one in files:
        with suppress(OSError):  # a broken symlink, or no permission
            contents.append(one.read_bytes())
    if not files:  # Windows keeps them elsewhere
        contents += [
            ssl.DER_cert_to_PEM_cert(certificate).encode()
            for certificate in ssl.create_default_context().get_ca_certs(binary_form=True)
        ]
    found = dict.fromkeys(chain.from_iterable(map(CERTIFICATE.findall, contents)))
    return b"\n".join(found) or None
