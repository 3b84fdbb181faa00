"""The broker's side of one producer. It takes batches, and returns receipts in the same order."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from broker.api.requests import Access, CredentialsEnded, OnEnded, OnReceipts, Pace, Receipt
from broker.api.transactions import ProducerEpoch, TransactionInfo
from broker.topic.publishing.unordered_ids import Content
from broker.topic.state.deduplication import Source
from broker.topic.state.producer_access import ProducerGrant
from magnetar.admin.connection_values import ClientInfo
from magnetar.entry import EntryHeader
from magnetar.errors import AlreadyClosed, ConnectionFailed, InvalidFrame, MagnetarError
from magnetar.runtime.network import Buffer
from metadata.layouts import Layout
from serverlib.runtime.cycles import free_when_unused
from tenants.policies import TopicPolicies

if TYPE_CHECKING:
    from broker.topic.publishing.batch import Batch
    from broker.topic.publishing.publishing import Publishing

Sources = tuple[Source, ...]
_log = logging.getLogger(__name__)


class ProducerSession:
    """One open producer. Receipts from the same iteration of the event loop are sent together."""

    __slots__ = (
        "__weakref__",
        "_ended",
        "_flush_scheduled",
        "_held_up",
        "_reply",
        "barred",
        "client",
        "closed",
        "compares_repeats",
        "drops_waiting",
        "grant",
        "has_delayed",
        "has_router",
        "has_waited_for_memory",
        "held",
        "host",
        "is_counted",
        "is_exempt",
        "is_finished",
        "is_strict",
        "keeps_partition",
        "last_sequence_id",
        "layout",
        "limits_payloads",
        "max_message_size_bytes",
        "may_send_dead_letters",
        "on_held_up",
        "on_outdated",
        "on_pace",
        "outdated",
        "own_max_bytes",
        "producer_epoch",
        "protocol",
        "publishing",
        "receipts",
        "schema_version",
        "source",
        "stops_at_refusal",
        "topic_created_ms",
    )

    def __init__(
        self,
        host: Publishing,
        source: Source,
        grant: ProducerGrant,
        reply: OnReceipts,
        ended: OnEnded,
        access: Access,
    ) -> None:
        self.publishing = host
        self.source = source
        self.grant = grant
        self._reply = reply
        self._ended = ended
        self.producer_epoch = source.epoch
        self.last_sequence_id = source.last_stored
        self.max_message_size_bytes = host.host.policies.max_message_size_bytes
        self.receipts: deque[Receipt] = deque()
        """The unsent receipts, in the order of their batches. `settle` fills in each result."""
        self._flush_scheduled = False
        self.held: deque[Batch] = deque()
        """Batches that wait so that the producer's sequence ids are stored in order.

        Delayed and immediate batches go to different ledgers, whose writes can finish in any order.
        A batch of one kind therefore waits here for pending writes of the other kind. All later
        batches wait too.
        """
        self.has_delayed = False
        """Whether it has sent a delayed batch. Until then, no batch is `held`."""
        self.has_waited_for_memory = False
        """Whether the next batch has waited for the memory budget, and need not wait again."""
        self.may_send_dead_letters = False
        self.is_exempt = False
        """Whether its messages were accepted before, so `message_policies` does not refuse them."""
        self.closed = False
        self._held_up = ""
        self.on_held_up: Callable[[str], None] = lambda _reason: None
        """Called once with each new reason why writes are blocked."""
        self.on_pace: Callable[[], None] = lambda: None
        """Called when the publish rate changes, or this producer's throttling starts or ends."""
        self.is_finished = False
        """Whether the client closed the producer with all its receipts, and resends nothing."""
        self.barred = False
        """Whether all further batches of this session are dropped. See `bar`."""
        self.drops_waiting = False
        """Whether the batches that are `held` or wait for the publish rate are dropped too."""
        self.stops_at_refusal = access.stops_at_refusal
        self.is_strict = access.is_strict
        self.compares_repeats = access.compares_repeats
        self.host = self.protocol = ""
        self.client: ClientInfo | None = None
        self.is_counted = True
        """Whether `max_producers_per_topic` counts it, rather than the clients that share it."""
        self.schema_version: int | None = None
        """The number of the schema with which the producer was opened."""
        self.topic_created_ms = 0
        self.layout: Layout | None = None
        """The layout by which the producer routes, or None if it chooses partitions itself."""
        self.keeps_partition = access.keeps_partition
        self.has_router = access.has_router
        self.own_max_bytes = 0
        """If not 0, it replaces the policy `max_message_size_bytes` for this producer."""
        self.limits_payloads = access.limits_payloads
        self.outdated = False
        """Whether new batches are refused, because the topic has had another layout (Z1)."""
        self.on_outdated: Callable[[], None] = lambda: None

    def notify(
        self,
        *,
        on_held_up: Callable[[str], None],
        on_pace: Callable[[], None],
        on_outdated: Callable[[], None],
    ) -> None:
        """Call these from now on. If the session is outdated already, call `on_outdated` now."""
        self.on_held_up = on_held_up
        self.on_pace = on_pace
        self.on_outdated = on_outdated
        if self.outdated:
            on_outdated()

    @property
    def chooses_partition(self) -> bool:
        """Whether the application chose this partition, and would not follow a resize."""
        return self.has_router or (self.layout is None and not self.may_send_dead_letters)

    def set_layout(self, layout: Layout | None) -> None:
        """Accept batches again, if this is the topic's layout."""
        self.layout, self.outdated = layout, False
        self.check_layout()

    def keep_partition(self) -> None:
        """Note that the producer would use this partition after a shrink, too."""
        self.keeps_partition = True

    def check_layout(self) -> None:
        """Refuse new batches from now on, if the topic's layout is not the producer's."""
        mine, current = self.layout, self.publishing.layout
        if mine is None or self.outdated:
            return
        # Epochs of different sites can be equal. In epoch 0, `grow` changes the size.
        if mine.epoch != current.epoch or (mine.epoch and mine.partitions != current.partitions):
            self.outdated = True
            self.on_outdated()

    @property
    def stores_duplicates(self) -> bool:
        return not self.policies.deduplication

    @property
    def topic(self) -> str:
        """The topic's full name."""
        return self.publishing.name

    @property
    def producer_name(self) -> str:
        return self.source.name

    @property
    def topic_epoch(self) -> int:
        """The topic epoch of an exclusive producer, or 0 for a shared producer."""
        return self.grant.topic_epoch

    @property
    def outstanding(self) -> int:
        """The number of batches whose receipts have not been sent."""
        return len(self.receipts)

    def unanswered(self) -> list[Any]:
        """Return the `request` of each batch whose receipt has not been sent."""
        return [receipt.request for receipt in self.receipts]

    def publish(
        self, batch: Buffer, header: EntryHeader | None = None, request: object = None
    ) -> bool:
        """Accept one batch, and return whether it will get a receipt, which has its `request`.

        A closed or barred session drops the batch. Raises InvalidFrame if the batch is malformed.
        The caller must then end the stream. A handler that has encoded the batch with
        `wrap_foreign` passes its `header`, so that it is not parsed and verified again.
        """
        return self.publishing.appending.publish(self, batch, header, request, False)

    def publish_or_end(
        self,
        batch: Buffer,
        header: EntryHeader | None = None,
        request: object = None,
        *,
        is_plain: bool = False,
    ) -> None:
        """Like `publish`, but an error ends only this session, and not its whole connection.

        A handler that knows that `StoredEntry.is_plain` holds says so, to save dispatch the check.
        """
        try:
            self.publishing.appending.publish(self, batch, header, request, is_plain)
        except InvalidFrame as error:
            self.end(error)
        except Exception:
            _log.exception("%s: cannot handle a batch of %r", self.topic, self.producer_name)
            self.end(ConnectionFailed("internal error in the broker; send the batch again"))

    def bar(self, unstored: Receipt | None = None) -> None:
        """Drop all batches after one that is not stored, because they would overtake it.

        Without `unstored`, that is a batch which the handler has not published. Earlier batches
        still get their receipts, for which the handler may wait.
        """
        self.barred = True
        if unstored is not None and unstored is not self.receipts[-1]:
            self.drops_waiting = True  # batches are decided in order, so those are all later

    def must_wait(self, size_bytes: int) -> bool:
        """Return whether the caller must await `ready` before it publishes so many bytes."""
        return self.publishing.backpressure.must_wait(self, size_bytes)

    @property
    def congested(self) -> bool:
        """Whether the session must wait for its topic, whatever the memory budget allows."""
        return self.publishing.backpressure.must_wait(self, 0)

    @property
    def is_limited(self) -> bool:
        """Whether the session is `congested`, or a publish rate applies to it."""
        return self.publishing.throttle.on or self.publishing.backpressure.must_wait(self, 0)

    @property
    def pace(self) -> Pace:
        return self.publishing.pace_of(self)

    def source_for(self, *, delayed: bool) -> Source:
        """Return the state by which this producer's delayed or other batches are deduplicated."""
        return self.publishing.source_of(self, delayed=delayed)

    @property
    def sources(self) -> Sources:
        """This producer's state in the log, and in the schedule if it has delayed a batch."""
        in_schedule = self.publishing.scheduled_source(self.source.name)
        return (self.source,) if in_schedule is None else (self.source, in_schedule)

    @property
    def restored_below(self) -> int:
        """The id below which the topic's ledgers predate its last restore, or 0."""
        return self.publishing.restored_below

    async def restart_unless_resent(
        self, sequence_id: int, is_resent: Callable[[Content], bool], *, delayed: bool
    ) -> bool:
        """See `Renumbering.restart_unless_resent`."""
        return await self.publishing.restart_unless_resent(
            self, sequence_id, is_resent, delayed=delayed
        )

    @property
    def policies(self) -> TopicPolicies:
        return self.publishing.host.policies

    @property
    def rate_debt_s(self) -> float:
        """The time until the topic's publish rate has paid for the batches stored so far."""
        return self.publishing.throttle.debt_s()

    async def first_ordinal_of(self, receipt: Receipt) -> int:
        """Return where the original of a duplicate begins, or -1 if it was deleted."""
        return await self.publishing.first_ordinal_of(receipt)

    def transaction_of(self, producer: ProducerEpoch) -> TransactionInfo | None:
        """Return this producer epoch's open transaction in this topic."""
        return self.publishing.transaction_of(producer)

    async def ready(self, size_bytes: int = 0) -> None:
        """Wait until the topic can take more batches, and the memory budget so many bytes.

        Raises AlreadyClosed if the session has ended.
        """
        await self.publishing.backpressure.until_released(self, size_bytes)
        if self.closed:
            raise AlreadyClosed("the producer's session ended")

    def settle(
        self,
        receipt: Receipt,
        ledger_id: int = 0,
        entry_id: int = -1,
        error: MagnetarError | None = None,
    ) -> None:
        """Record a batch's outcome. Receipts are still sent in the order of the batches."""
        receipt.ledger_id = ledger_id
        receipt.entry_id = entry_id
        receipt.error = error
        receipt.settled = True
        if receipt.request_id:
            _log.debug(
                "%s: %d messages of %r: %s",
                self.topic,
                receipt.count,
                self.producer_name,
                error or f"stored in entry {ledger_id}:{entry_id}",
                extra={"request_id": receipt.request_id},
            )
        if not self._flush_scheduled and self.receipts[0] is receipt:
            self._flush_scheduled = True
            self.publishing.turn.next.call(self.flush)

    def flush(self) -> None:
        """Send the completed receipts in order, stopping at the first pending receipt."""
        self._flush_scheduled = False
        if self.closed:
            return
        outstanding = self.receipts
        due: list[Receipt] = []
        while outstanding and outstanding[0].settled:
            due.append(outstanding.popleft())
        if due:
            self._reply(due)

    def hold_up(self, reason: str) -> None:
        """Report why writes are blocked. An empty reason means that writes have resumed."""
        if reason != self._held_up:
            self._held_up = reason
            if reason:
                self.on_held_up(reason)

    def finish(self) -> None:
        """Close the session because its client has closed the producer, and resends nothing."""
        self.is_finished = not self.receipts
        self.close(permanently=True)

    def close(self, *, permanently: bool = False) -> None:
        """Close the session from the client's side.

        `permanently` is true if the client closed the producer, and false if it only disconnected.
        Pending writes still complete.
        """
        if not self.closed:
            self.closed = True
            free_when_unused(self)
            self.publishing.producer_closed(self, permanently=permanently)

    def end(self, error: MagnetarError, *, keeps_access: bool = False) -> None:
        """End the session from the broker's side, after sending the completed receipts.

        With `keeps_access`, an exclusive producer's access is reserved until it has reconnected.
        """
        if not self.closed:
            self.flush()
            self.closed = True
            free_when_unused(self)
            self.publishing.producer_closed(
                self,
                permanently=False,
                expected=keeps_access or isinstance(error, CredentialsEnded),
            )
            self._ended(error)
