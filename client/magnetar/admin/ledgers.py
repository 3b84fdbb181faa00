"""Ledgers that bookies have and the metadata lacks: deleted ones, and unclaimed ones."""

from collections.abc import Iterable

from magnetar.admin.codec import read
from magnetar.admin.erasure_values import Erasure, ErasureStatus
from magnetar.admin.optional_names import optional_name
from magnetar.admin.transport import Transport, invoke
from magnetar.admin.values import UnclaimedLedger
from magnetar.errors import StorageError
from magnetar.wire import admin_pb2 as pb


class Ledgers:
    """Erases deleted ledgers, and recovers or deletes unclaimed ones, as `client.admin.ledgers`.

    An unclaimed ledger exists on bookies or in the object store, but is missing from the metadata.
    This happens when the metadata is restored from a backup that is older than the ledger.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def erase(self, topic: str | None = None) -> Erasure:
        """Erase all deleted ledgers from the bookies' files and the object store, and wait for it.

        This deletes no message that can still be read. The bookies read their files, and rewrite
        those with deleted entries, which can take hours. It needs a superuser.

        Args:
            topic: A deleted topic. The result then names only the places that may have copies of
                this topic. The deleted ledgers of all other topics are erased too.

        Returns:
            What was done, and the backups, peers and other places that may still have copies.

        Raises:
            StorageError: Deleted data may be left, for example because a bookie is away. The call
                can be repeated.
            ResourceNotFound: The broker has restarted, or another one has answered, so the outcome
                is unknown. The call can be repeated.
            ResourceInUse: The broker already runs too many erasures.
            InvalidArgument: The topic is a partition.
        """
        start = pb.StartErasureRequest(deleted_topic=optional_name(topic, "topic"))
        reply = await invoke(self._transport, "StartErasure", start, pb.ErasureReply)
        while (status := read(ErasureStatus, reply.status)).result is None:
            if status.failure:
                raise StorageError(status.failure)
            request = pb.GetErasureRequest(erasure_id=status.erasure_id)
            reply = await invoke(self._transport, "GetErasure", request, pb.ErasureReply)
        return status.result

    async def unclaimed(self) -> tuple[UnclaimedLedger, ...]:
        """List the unclaimed ledgers.

        Returns:
            The ledgers, sorted by id.
        """
        request = pb.ListUnclaimedRequest()
        reply = await invoke(self._transport, "ListUnclaimed", request, pb.ListUnclaimedReply)
        return tuple(read(UnclaimedLedger, one) for one in reply.ledgers)

    async def adopt(
        self, ledger_ids: Iterable[int], topic: str, *, skip_transactional: bool = False
    ) -> int:
        """Create a topic from unclaimed ledgers.

        Args:
            ledger_ids: The ids of ledgers that followed one another in one topic, without a gap.
            topic: The name of the new topic.
            skip_transactional: Accept ledgers with messages of transactions. Their outcomes are
                lost, so the topic delivers none of them.

        Returns:
            The number of messages in the new topic, including those that are skipped.

        Raises:
            ResourceExists: The topic already exists.
            ResourceNotFound: An id does not belong to an unclaimed ledger.
            InvalidArgument: No id is given, a ledger holds no messages, the ledgers are not
                consecutive in one topic, or they have messages of transactions.
        """
        request = pb.AdoptLedgersRequest(
            ledger_ids=ledger_ids, topic=topic, skip_transactional=skip_transactional
        )
        return (await invoke(self._transport, "AdoptLedgers", request, pb.CountReply)).count

    async def drop(self, ledger_ids: Iterable[int]) -> int:
        """Delete unclaimed ledgers permanently. Objects from before a restore await `take_over`.

        Args:
            ledger_ids: The ids of the ledgers.

        Returns:
            The number of dropped ledgers.

        Raises:
            ResourceNotFound: An id does not belong to an unclaimed ledger.
            InvalidArgument: No id is given.
        """
        request = pb.DropLedgersRequest(ledger_ids=ledger_ids)
        return (await invoke(self._transport, "DropLedgers", request, pb.CountReply)).count

    async def take_over(self, generations: Iterable[str] = ()) -> int:
        """Let a restored cluster delete the objects from before its restore.

        Retention then applies to them, and those that no topic needs are deleted, except unclaimed
        ones. If the cluster that wrote them still runs, it loses messages.

        Args:
            generations: The generations to take over, as the names of their objects begin. By
                default, those that this cluster's metadata comes from.

        Returns:
            The number of objects in these generations.

        Raises:
            ResourceNotFound: A generation has no objects, or is this cluster's own.
            NotSupported: The broker has no object store.
        """
        request = pb.TakeOverObjectsRequest(generations=generations)
        return (await invoke(self._transport, "TakeOverObjects", request, pb.CountReply)).count
