"""The calls about this cluster and its peers: message in, message out."""

from __future__ import annotations

from broker.administration.assembly import Administration
from broker.rpc.administration.calls import Calls
from magnetar.admin.codec import fill
from magnetar.wire import admin_pb2 as pb


class ClusterCalls:
    """Any broker does them."""

    def __init__(self, administration: Administration) -> None:
        self._clusters = administration.clusters
        self._failover = administration.failover
        self._sharing = administration.sharing

    def calls(self) -> Calls:
        """By method name."""
        return {
            "ListClusters": (pb.ListClustersRequest, pb.ClustersReply, self._list),
            "RenameCluster": (pb.ClusterRequest, pb.DoneReply, self._rename),
            "CreateCluster": (pb.PeerRequest, pb.DoneReply, self._create),
            "UpdateCluster": (pb.PeerRequest, pb.DoneReply, self._update),
            "DeleteCluster": (pb.ClusterRequest, pb.DoneReply, self._delete),
            "Failover": (pb.FailoverRequest, pb.FailoverReply, self._fail_over),
            "ShareSettings": (pb.ShareSettingsRequest, pb.ShareSettingsReply, self._sharing.answer),
        }

    async def _list(self, _: pb.ListClustersRequest, reply: pb.ClustersReply) -> None:
        for one in await self._clusters.list():
            fill(reply.clusters.add(), one)

    async def _rename(self, request: pb.ClusterRequest, _: pb.DoneReply) -> None:
        await self._clusters.rename(request.cluster)

    async def _create(self, request: pb.PeerRequest, _: pb.DoneReply) -> None:
        await self._clusters.create(request.cluster, _given(request))

    async def _update(self, request: pb.PeerRequest, _: pb.DoneReply) -> None:
        await self._clusters.update(request.cluster, _given(request))

    async def _delete(self, request: pb.ClusterRequest, _: pb.DoneReply) -> None:
        await self._clusters.delete(request.cluster)

    async def _fail_over(self, request: pb.FailoverRequest, reply: pb.FailoverReply) -> None:
        fill(reply.status, await self._failover.step(
            request.namespace, request.to_cluster, force=request.force))


def _given(request: pb.PeerRequest) -> dict[str, str]:
    return {field.name: value for field, value in request.ListFields() if field.name != "cluster"}
