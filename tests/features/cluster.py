"""The cluster that a feature test is given, in either of its two forms."""

from typing import Protocol

from magnetar import Client


class FeatureCluster(Protocol):
    """Three bookies and two brokers, any of which can be killed and started again."""

    @property
    def in_process(self) -> bool:
        """Whether the cluster runs in the test's process, and so shares its memory and clock."""

    @property
    def service_url(self) -> str: ...

    @property
    def broker_names(self) -> tuple[str, ...]: ...

    @property
    def bookie_names(self) -> tuple[str, ...]: ...

    def address_of(self, broker: str) -> str:
        """Return the `host:port` of one broker."""

    async def owner_of(self, topic: str) -> str:
        """Return the name of the broker that serves the topic. The lookup assigns one if needed."""

    async def kill(self, name: str) -> None:
        """Kill a broker or a bookie without an orderly shutdown."""

    async def restart(self, name: str) -> None:
        """Start a killed broker or bookie again, with its old data and port."""

    async def silence(self, broker: str) -> None:
        """Make a broker look dead to the cluster without its knowledge. A process is paused."""

    async def wake(self, broker: str) -> None:
        """Resume a silenced process. A broker in the test's process stays cut off."""

    def bookie_bytes(self) -> dict[str, int]:
        """Return the size of each bookie's log files."""

    async def live_bytes(self) -> dict[str, int]:
        """Return the bytes that each bookie reports for ledgers that are not deleted."""

    def resident_bytes(self, name: str) -> int:
        """Return the resident memory of the process in which a broker or bookie runs."""


async def kill_owner(cluster: FeatureCluster, topic: str) -> str:
    """Kill the broker that serves the topic, and return its name."""
    name = await cluster.owner_of(topic)
    await cluster.kill(name)
    return name


def client_of(cluster: FeatureCluster) -> Client:
    """Return a client that knows every broker."""
    return Client(cluster.service_url, operation_timeout_seconds=60)
