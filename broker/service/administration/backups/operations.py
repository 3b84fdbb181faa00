"""Starts, shows and cancels backups, and restores topics. Any broker can run these operations."""

from dataclasses import asdict

from broker.access.context import require_principal
from broker.access.rules import Resource
from broker.service.administration.operation import changes, reads
from broker.service.broker import Broker
from broker.service.restoring.plan import Request
from broker.service.restoring.runner import TopicRestores
from ledger.backup.participant import CutRequest, CutResponse
from magnetar.admin.backup_values import BackupList, BackupRun, BackupStatus, TopicRestore
from magnetar.enums import AccessControlMode
from magnetar.errors import Unauthorized
from magnetar.topic import TopicName
from metadata.backups import BackupProgress


class Backups:
    """The operations of `magnetar.admin.backups.Backups`, and this broker's part in a cut."""

    def __init__(self, broker: Broker, restores: TopicRestores) -> None:
        self._restores = restores
        self._access = broker.access
        self._runner = broker.parts.backups
        self._participant = broker.parts.cut_participant
        self.has_store = self._runner.has_store

    @changes("backups.start")
    async def start(self, *, full: bool = False, keep: int = 0) -> BackupRun:
        """Start a backup at this broker. Raises NotSupported or ResourceInUse."""
        return _run(await self._runner.start(full=full, keep=keep))

    @reads("backups.list")
    async def status(self) -> BackupStatus:
        record = await self._runner.records.read()
        runs = (None if one is None else _run(one) for one in (record.latest, record.complete))
        return BackupStatus(*runs)

    @changes("backups.cancel")
    async def cancel(self, backup_id: str = "") -> BackupRun:
        """Ask the running backup to stop, at whichever broker. Raises ResourceNotFound."""
        return _run(await self._runner.records.cancel(backup_id))

    @reads("backups.list")
    async def list(self) -> BackupList:
        """List this cluster's series in this broker's store. Raises NotSupported."""
        repository = self._runner.repository()
        listing = await repository.list(await self._runner.series())
        return listing.described(repository.objects.location)

    @changes("backups.restore", on=lambda: Resource())
    async def restore_topic(
        self,
        topic: str,
        *,
        backup_id: str = "",
        new_topic: str = "",
        suspend_expiry: bool | None = None,
        skip_damaged: bool = False,
    ) -> TopicRestore:
        """Start to restore a topic at this broker."""
        request = Request(
            source=TopicName.parse(topic),
            target=TopicName.parse(new_topic or topic),
            backup_id=backup_id,
            suspend_expiry=suspend_expiry,
            skip_damaged=skip_damaged,
        )
        return await self._restores.start(request)

    @reads("backups.list")
    async def restore_status(self) -> TopicRestore:
        return await self._restores.status()

    @changes("topics.operate", is_audited=False)
    async def step(self, request: CutRequest) -> CutResponse:
        """Do a step of another broker's cut. Any other caller would take its changes away."""
        is_enforced = self._access.mode is AccessControlMode.ENFORCE
        if is_enforced and not require_principal().is_broker:
            raise Unauthorized("only brokers take part in a backup's cut; use `magnetar backup`")
        return await self._participant.handle(request)


def _run(progress: BackupProgress) -> BackupRun:
    return BackupRun(**{**asdict(progress), "state": progress.state.value})
