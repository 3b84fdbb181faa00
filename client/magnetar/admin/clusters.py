"""This cluster and its peers."""

from __future__ import annotations

from typing import TypedDict, Unpack

from magnetar.admin.codec import read
from magnetar.admin.topic_values import FailoverStatus
from magnetar.admin.transport import Transport, invoke
from magnetar.admin.values import ClusterInfo
from magnetar.wire import admin_pb2 as pb


class PeerOptions(TypedDict, total=False):
    """See `Clusters.create`; None is the same as leaving one out."""

    admin_url: str | None
    token: str | None
    tls_trust_certs: str | None
    tls_certificate: str | None
    tls_key: str | None


class Clusters:
    """`client.admin.clusters`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def list(self) -> tuple[ClusterInfo, ...]:
        """This cluster, then its peers by name. Credentials are never returned."""
        request = pb.ListClustersRequest()
        reply = await invoke(self._transport, "ListClusters", request, pb.ClustersReply)
        return tuple(read(ClusterInfo, one) for one in reply.clusters)

    async def rename(self, name: str) -> None:
        """Name this cluster. Raises ResourceInUse once it has had a peer."""
        await invoke(
            self._transport, "RenameCluster", pb.ClusterRequest(cluster=name), pb.DoneReply
        )

    async def create(self, name: str, service_url: str, **options: Unpack[PeerOptions]) -> None:
        """Register a peer under the name that it has given itself. Brokers contact only the
        addresses in `service_url`. The options are `token`, that of a replication role or
        superuser of the peer; `admin_url`, for people and tools; and `tls_trust_certs`,
        `tls_certificate` and `tls_key`, files on the brokers, by default their own. Raises
        ResourceExists."""
        request = _peer_request(name, service_url, options)
        await invoke(self._transport, "CreateCluster", request, pb.DoneReply)

    async def update(
        self, name: str, service_url: str | None = None, **options: Unpack[PeerOptions]
    ) -> None:
        """Change what is given; an empty text removes an option. Raises ResourceNotFound."""
        request = _peer_request(name, service_url, options)
        await invoke(self._transport, "UpdateCluster", request, pb.DoneReply)

    async def delete(self, name: str) -> None:
        """Remove a peer; brokers disconnect from it. Raises ResourceNotFound."""
        await invoke(
            self._transport, "DeleteCluster", pb.ClusterRequest(cluster=name), pb.DoneReply
        )

    async def failover(self, namespace: str, to: str, *, force: bool = False) -> FailoverStatus:
        """Make `to` the only cluster that takes the namespace's producers. The others stop taking
        them and send what they have: call this again until the status has no `waiting`. With
        `force` it is done at once, without the others. Raises InvalidArgument."""
        request = pb.FailoverRequest(namespace=namespace, to_cluster=to, force=force)
        reply = await invoke(self._transport, "Failover", request, pb.FailoverReply)
        return read(FailoverStatus, reply.status)


def _peer_request(name: str, service_url: str | None, options: PeerOptions) -> pb.PeerRequest:
    return pb.PeerRequest(cluster=name, service_url=service_url, **options)
