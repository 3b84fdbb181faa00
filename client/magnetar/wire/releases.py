"""The oldest release whose brokers, peers and SDKs work with this one."""

import re
from typing import Final

from magnetar.errors import NotSupported
from magnetar.wire import broker_pb2 as pb

OLDEST_RELEASE: Final = "0.7"
UPGRADE_BROKERS: Final = f"upgrade all brokers of that cluster to release {OLDEST_RELEASE} or newer"
"""The end of each error about an outdated broker or peer. `magnetar doctor` looks for it."""


def _major_and_minor(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d{1,9}", version)[:2]]


def check_broker(hello: pb.HelloReply, address: str) -> None:
    """Raise NotSupported if the broker's release is too old."""
    if _major_and_minor(hello.server_version) < _major_and_minor(OLDEST_RELEASE):
        raise NotSupported(
            f"the broker at {address} runs release {hello.server_version or 'unknown'}, which is"
            f" too old; {UPGRADE_BROKERS}"
        )
