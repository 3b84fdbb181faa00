"""TLS for the ports that serve gRPC."""

import ssl
from typing import Any

import grpc

from serverlib.runtime.tls import Tls


def server_credentials(tls: Tls) -> grpc.ServerCredentials:
    used = tls.current()

    def configuration() -> grpc.ServerCertificateConfiguration:
        return grpc.ssl_server_certificate_configuration([used.key_and_chain], used.client_ca)

    def renewed() -> Any:
        """Return the new certificate configuration, or None if it is unchanged.

        gRPC calls this from one of its own threads before each handshake.
        """
        nonlocal used
        previous, used = used, tls.current()
        return None if used is previous else configuration()

    return grpc.dynamic_ssl_server_credentials(
        configuration(), renewed, require_client_authentication=used.client_ca is not None
    )


def is_encrypted(context: Any) -> bool:
    return b"ssl" in context.auth_context().get("transport_security_type", ())


def client_certificate(context: Any) -> bytes:
    """Return the certificate of a call's client in DER form, or nothing if it has none."""
    pem = b"".join(context.auth_context().get("x509_pem_cert", ()))
    return pem and ssl.PEM_cert_to_DER_cert(pem.decode())
