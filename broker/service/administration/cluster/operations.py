"""The operations on the cluster's brokers and bookies."""

from broker.cluster.balance.balancer import Balancer
from broker.service.administration.operation import changes, reads
from magnetar.admin.values import BrokerLoad
from metadata.store import MetadataStore
from tenants.members import ClusterMembers


class Members(ClusterMembers):
    """The registered servers."""

    def __init__(self, store: MetadataStore, balancer: Balancer) -> None:
        super().__init__(store)
        self._balancer = balancer

    brokers = reads("cluster.get")(ClusterMembers.brokers)
    registrations = reads("cluster.get")(ClusterMembers.registrations)
    bookies = reads("cluster.get")(ClusterMembers.bookies)

    @reads("cluster.state")
    async def load(self, broker_id: str) -> BrokerLoad:
        return await self._balancer.peer(broker_id).load()

    @changes("brokers.drain")
    async def drain(self, broker_id: str, *, resume: bool = False) -> int:
        """Move a broker's topics away, or stop that. Return the number that it still owns."""
        return await self._balancer.peer(broker_id).drain(not resume)
