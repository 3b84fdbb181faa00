"""Ledgers that metadata restored from a backup were too old to have."""

from __future__ import annotations

from collections.abc import Iterable

from magnetar.admin.codec import read
from magnetar.admin.transport import Transport, invoke
from magnetar.admin.values import UnclaimedLedger
from magnetar.wire import admin_pb2 as pb


class Ledgers:
    """`client.admin.ledgers`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def unclaimed(self) -> tuple[UnclaimedLedger, ...]:
        """Those that bookies found and keep, by id."""
        request = pb.ListUnclaimedRequest()
        reply = await invoke(self._transport, "ListUnclaimed", request, pb.ListUnclaimedReply)
        return tuple(read(UnclaimedLedger, one) for one in reply.ledgers)

    async def adopt(self, ledger_ids: Iterable[int], topic: str) -> int:
        """Make a topic of them; answers how many messages it has. Raises ResourceExists when there
        is such a topic, ResourceNotFound, InvalidArgument when they are not of one topic."""
        request = pb.AdoptLedgersRequest(ledger_ids=ledger_ids, topic=topic)
        return (await invoke(self._transport, "AdoptLedgers", request, pb.CountReply)).count

    async def drop(self, ledger_ids: Iterable[int]) -> int:
        """Give them up: bookies delete them. Answers how many. Raises ResourceNotFound."""
        request = pb.DropLedgersRequest(ledger_ids=ledger_ids)
        return (await invoke(self._transport, "DropLedgers", request, pb.CountReply)).count
