"""The gRPC calls about backups, and the one that carries the steps of a cut."""

from broker.access.context import acting_as
from broker.api.requests import SYSTEM
from broker.protocols.rpc.administration.peers import Peers
from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from ledger.backup.limits import MAX_PAUSE_S
from ledger.backup.participant import CutLost, CutRequest, CutResponse, CutStep
from magnetar.admin.codec import fill
from magnetar.admin.transport import invoke
from magnetar.errors import InvalidArgument
from magnetar.ids import LedgerId
from magnetar.wire import admin_pb2 as pb
from magnetar.wire.options import MAX_FRAME_BYTES
from metadata.brokers import BrokerRegistration


class BackupCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._backups = administration.backups

    @serves(ops.Backups.start)
    async def StartBackup(self, request: pb.StartBackupRequest, reply: pb.BackupReply) -> None:
        fill(reply.backup, await self._backups.start(full=request.full, keep=request.keep))

    @serves(ops.Backups.status)
    async def GetBackupStatus(self, _: pb.BackupsRequest, reply: pb.BackupStatusReply) -> None:
        fill(reply, await self._backups.status())

    @serves(ops.Backups.cancel)
    async def CancelBackup(self, request: pb.CancelBackupRequest, reply: pb.BackupReply) -> None:
        fill(reply.backup, await self._backups.cancel(request.backup_id))

    @serves(ops.Backups.list)
    async def ListBackups(self, _: pb.BackupsRequest, reply: pb.ListBackupsReply) -> None:
        fill(reply, await self._backups.list())

    @serves(ops.Backups.restore_topic)
    async def RestoreTopic(
        self, request: pb.RestoreTopicRequest, reply: pb.TopicRestoreReply
    ) -> None:
        restore = await self._backups.restore_topic(
            request.source,
            backup_id=request.backup_id,
            new_topic=request.new_topic,
            suspend_expiry=request.suspend_expiry if request.HasField("suspend_expiry") else None,
            skip_damaged=request.skip_damaged,
        )
        fill(reply.restore, restore)

    @serves(ops.Backups.restore_status)
    async def GetRestoreStatus(self, _: pb.BackupsRequest, reply: pb.TopicRestoreReply) -> None:
        fill(reply.restore, await self._backups.restore_status())

    @serves(ops.Backups.step)
    async def StepBackup(self, request: pb.StepBackupRequest, reply: pb.StepBackupReply) -> None:
        if request.step not in [*CutStep] or request.max_pause_ms > MAX_PAUSE_S * 1000:
            raise InvalidArgument(
                f"invalid step {request.step} of a backup, with a pause of"
                f" {request.max_pause_ms:,} ms"
            )
        response = await self._backups.step(
            CutRequest(request.cut_id, CutStep(request.step), request.attempt, request.max_pause_ms)
        )
        reply.changed_paths.extend(response.changed_paths)
        reply.ledger_ids.extend(response.entries)
        reply.entries.extend(response.entries.values())
        if (size_bytes := reply.ByteSize()) > MAX_FRAME_BYTES:
            raise CutLost(
                f"its changes to the metadata take {size_bytes:,} bytes, more than the limit of"
                f" {MAX_FRAME_BYTES:,}; back up when fewer topics are changing"
            )


async def send_cut(peers: Peers, broker: BrokerRegistration, cut: CutRequest) -> CutResponse:
    """Send the request once. A repeated one would miss the changes of a lost response."""
    request = pb.StepBackupRequest(
        cut_id=cut.cut_id, step=cut.step, attempt=cut.attempt, max_pause_ms=cut.max_pause_ms
    )
    transport = peers.transport(str(broker.address))
    with acting_as(SYSTEM):
        reply = await invoke(transport, "StepBackup", request, pb.StepBackupReply)
    entries = dict(zip(map(LedgerId, reply.ledger_ids), reply.entries, strict=True))
    return CutResponse([*reply.changed_paths], entries)
