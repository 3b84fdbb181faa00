"""The oldest release whose brokers, peers and SDKs work with this one."""

from __future__ import annotations

from typing import Final

from magnetar.errors import NotSupported
from magnetar.wire import broker_pb2 as pb

OLDEST_RELEASE: Final = "0.6"
UPGRADE_BROKERS: Final = f"upgrade all brokers of that cluster to release {OLDEST_RELEASE} or newer"
"""The end of each error about an outdated broker or peer. `magnetar doctor` looks for it."""
REQUIRED_FEATURES: Final = ("multiplex", "multiplex-replicate", "multiplex-pacing", "lookup-topics")
"""The features of a HelloReply that the SDK uses with every broker."""


def check_broker(hello: pb.HelloReply, address: str) -> None:
    """Raise NotSupported if the broker's release is too old."""
    if not set(hello.features).issuperset(REQUIRED_FEATURES):
        raise NotSupported(
            f"the broker at {address} runs release {hello.server_version or 'unknown'}, which is"
            f" too old; {UPGRADE_BROKERS}"
        )
