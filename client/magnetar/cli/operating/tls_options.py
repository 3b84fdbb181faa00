"""The options of server commands for TLS, and for logging in to the metadata."""

from __future__ import annotations

from typing import Final

from magnetar.cli.operating.option_groups import option, text
from magnetar.enums import TlsMode

METADATA_CREDENTIALS: Final = text(
    "metadata-credentials",
    "FILE",
    "Has USER:PASSWORD for ZooKeeper or `magnetar metadata`, or `certificate SUBJECT` for"
    " ZooKeeper.",
)
CERTIFICATE_OPTIONS: Final = (
    text("tls-certificate", "FILE", "Use TLS with this PEM certificate and its chain."),
    text("tls-key", "FILE", "Its private key, unless that is in the same file."),
    text("tls-trust-certs", "FILE", "Authorities of the servers, instead of the system's."),
)
TLS_OPTIONS: Final = (
    *CERTIFICATE_OPTIONS,
    text("tls-client-ca", "FILE", "Mutual TLS: clients need a certificate of these authorities."),
    text(
        "tls-client-certificate",
        "FILE",
        "Present this to other servers instead of --tls-certificate.",
    ),
    text("tls-client-key", "FILE", "Its private key, unless that is in the same file."),
    option(
        "tls-mode",
        TlsMode | None,
        None,
        case_sensitive=False,
        help="With a certificate TLS is required; permissive also allows plain connections.",
    ),
)
TLS_PORT: Final = option(
    "tls-port",
    int | None,
    None,
    min=0,
    max=65535,
    help="Serve TLS here instead of on --port, which stays open only in permissive mode.",
)
PLAIN_STORAGE: Final = option(
    "plain-storage",
    bool,
    False,
    help="Reach bookies and `magnetar metadata` without TLS, in a network that you trust.",
)
