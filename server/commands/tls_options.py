"""The options of server commands for TLS and for logging in to the metadata store."""

from typing import Final

from magnetar.cli.operating.option_groups import option, text
from magnetar.enums import TlsMode

METADATA_CREDENTIALS: Final = option(
    "metadata-credentials",
    str,
    "",
    metavar="FILE",
    envvar="MAGNETAR_METADATA_CREDENTIALS",
    help="File with USER:PASSWORD for ZooKeeper or `magnetar metadata`, or `certificate SUBJECT`"
    " for ZooKeeper.",
)
ALLOW_OPEN_METADATA: Final = option(
    "allow-open-metadata",
    bool,
    False,
    help="Enforce access control although the metadata needs no login. Whoever reaches the metadata"
    " can then act as any client.",
)
CERTIFICATE_OPTIONS: Final = (
    text("tls-certificate", "FILE", "Use TLS with this PEM certificate and its chain."),
    text("tls-key", "FILE", "Private key for --tls-certificate, unless it is in the same file."),
    text(
        "tls-trust-certs",
        "FILE",
        "Certificate authorities for other servers instead of the system's.",
    ),
)
TLS_OPTIONS: Final = (
    *CERTIFICATE_OPTIONS,
    text(
        "tls-client-ca", "FILE", "Require client certificates from these authorities (mutual TLS)."
    ),
    text(
        "tls-client-certificate",
        "FILE",
        "Certificate to present to other servers instead of --tls-certificate.",
    ),
    text(
        "tls-client-key",
        "FILE",
        "Private key for --tls-client-certificate, unless it is in the same file.",
    ),
    option(
        "tls-mode",
        TlsMode | None,
        None,
        case_sensitive=False,
        help="Whether TLS is required, or plain connections are also allowed. Default with a"
        " certificate: required.",
    ),
)
TLS_PORT: Final = option(
    "tls-port",
    int | None,
    None,
    min=0,
    max=65535,
    help="Serve TLS on this port instead of --port, which then stays open only in permissive mode.",
)
PLAIN_STORAGE: Final = option(
    "plain-storage",
    bool,
    False,
    help="Connect to bookies and `magnetar metadata` without TLS. Use it only in a trusted"
    " network.",
)
