"""Maps client certificates, which the TLS handshake has already verified, to roles."""

from typing import Any, Final

from cryptography import x509

from magnetar.errors import InvalidArgument, Unauthorized
from magnetar.identity import Credentials, Identity

COMMON_NAME: Final = "cn"
ALTERNATIVE_NAMES: Final[dict[str, Any]] = {
    "dns": x509.DNSName,
    "uri": x509.UniformResourceIdentifier,
    "email": x509.RFC822Name,
}


class CertificateProvider:
    """Takes a client's role from a name in the client's certificate.

    `kind` selects the type of name: cn, dns, uri or email. The first name of that type is used.
    """

    def __init__(self, kind: str) -> None:
        self._kind = kind.lower()
        if self._kind not in (COMMON_NAME, *ALTERNATIVE_NAMES):
            raise InvalidArgument(f"--certificate-role must be cn, dns, uri or email, not {kind!r}")

    def accepts(self, credentials: Credentials) -> bool:
        return bool(credentials.certificate)

    async def identify(self, credentials: Credentials) -> Identity:
        certificate = x509.load_der_x509_certificate(credentials.certificate)
        if not (names := self._names(certificate)):
            raise Unauthorized(
                f"the certificate has no {self._kind.upper()} name to use as the role; use a"
                " certificate that has one"
            )
        return Identity(names[0], certificate.not_valid_after_utc.timestamp())

    def _names(self, certificate: x509.Certificate) -> list[Any]:
        if self._kind == COMMON_NAME:
            names = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
            return [name.value for name in names]
        try:
            extension = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
        except x509.ExtensionNotFound:
            return []
        return list(extension.value.get_values_for_type(ALTERNATIVE_NAMES[self._kind]))
