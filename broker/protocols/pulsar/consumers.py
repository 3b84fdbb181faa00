"""The consumers of one connection. A reader is a consumer whose subscription is not durable."""

import asyncio
import logging
import sys
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from cachetools import FIFOCache

from broker.access.rules import Resource
from broker.api.connection import TenantUse
from broker.api.hash_ranges import HashRanges
from broker.api.requests import (
    ConsumerEvent,
    Delivery,
    InitialPosition,
    MessagePosition,
    Notification,
    OpenConsumer,
    Repositioned,
    SubscriptionKind,
)
from broker.api.single_ids import EARLY_CHUNK
from broker.protocols.pulsar import commands_pb2 as pb
from broker.protocols.pulsar.batch_parts import BatchParts
from broker.protocols.pulsar.client import NO_REQUEST, PulsarClient, Work
from broker.protocols.pulsar.erased_batches import ErasedBatches
from broker.protocols.pulsar.errors import ConsumerNotFound, error_fields
from broker.protocols.pulsar.frames import encode, text
from broker.protocols.pulsar.index_support import Guesses
from broker.protocols.pulsar.login import ConnectionLogin
from broker.protocols.pulsar.message_ids import (
    acknowledged_position,
    id_fields,
    start_position,
    words_of,
)
from broker.protocols.pulsar.outbound import (
    METADATA_BYTES,
    UNREADABLE,
    Outbound,
    PartForm,
    batches_of,
    in_chunks,
    messages_of,
    with_gaps,
)
from broker.protocols.pulsar.prefixes import DECODED_TYPES, Prefixes, UnknownIds, Unprefixed
from broker.protocols.pulsar.runs import RunEncoder, entry_ids_of
from broker.protocols.pulsar.schemas import Schemas, schema_of
from broker.protocols.pulsar.sent_chunks import SentChunks
from broker.protocols.pulsar.transactions import transaction_id_of
from broker.protocols.pulsar.unsent import Command, Unsent, UnsentTotal
from broker.service.administration import operations as ops
from broker.service.administration.requests import AuditEntry
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.dispatch.run_delivery import RunDelivery
from magnetar.dead_letter import ABORTED_REASON
from magnetar.entry import parse_header, parse_prefix
from magnetar.errors import (
    InvalidArgument,
    InvalidFrame,
    MagnetarError,
    NotOwner,
    NotSupported,
    TransactionAborted,
    TransactionConflict,
)
from magnetar.topic import TopicName
from serverlib.runtime.cycles import free_when_unused
from tenants.properties import changed_properties

MAX_PERMITS: Final = 1 << 31
MAX_SEEKS: Final = 10_000
CUMULATIVE: Final = 1
TYPES: Final = {
    SubscriptionKind.EXCLUSIVE: "Exclusive",
    SubscriptionKind.SHARED: "Shared",
    SubscriptionKind.FAILOVER: "Failover",
    SubscriptionKind.KEY_SHARED: "Key_Shared",
}
"""Pulsar's subscription types have the same numbers."""

Seeks = FIFOCache[tuple[str, str, str], int]
"""The ordinal that a reader has sought, by role, topic and subscription, until it reconnects."""

_log = logging.getLogger(__name__)


class PulsarConsumers:
    """Passes each consumer command of a connection to the `PulsarConsumer` with its id."""

    def __init__(
        self,
        client: PulsarClient,
        login: ConnectionLogin,
        schemas: Schemas,
        seeks: Seeks,
        guesses: Guesses,
    ) -> None:
        self.client = client
        self.login = login
        self.schemas = schemas
        self.seeks = seeks
        self.guesses = guesses
        self.unsent_total = UnsentTotal()
        self._all: dict[int, PulsarConsumer] = {}

    def subscribe(self, request: pb.Subscribe) -> None:
        """Open a consumer, replacing an earlier one with the same id."""
        if (before := self._all.get(request.consumer_id)) is not None:
            before.discard()  # the client has given up waiting for it
        consumer = self._all[request.consumer_id] = PulsarConsumer(self, request)
        self.client.streams += 1
        consumer.start()

    def remove(self, consumer: PulsarConsumer) -> None:
        """Free the id and the credentials of a discarded consumer."""
        del self._all[consumer.id]
        self.client.streams -= 1
        self.login.forget(consumer)

    def connection_lost(self) -> None:
        for consumer in [*self._all.values()]:
            consumer.discard()

    def resume(self) -> None:
        """Continue to deliver, because the connection accepts more bytes.

        The consumers are served in rotation until it is full. The next call continues there.
        """
        for consumer in self._all.values():
            if consumer.session is not None:
                consumer.session.unpark()  # or else the first would get its subscription's backlog
        for consumer in [*self._all.values()]:
            if self.client.is_full:
                return
            if consumer.session is not None:
                self._all[consumer.id] = self._all.pop(consumer.id)
                consumer.session.resume(at_once=True)

    def flow(self, request: pb.Flow) -> None:
        """Add permits to a consumer, up to `MAX_PERMITS`."""
        consumer = self._all.get(request.consumer_id)
        if consumer is not None and (session := consumer.session) is not None:
            consumer.add_permits(session, request.permits)

    def acknowledge(self, request: pb.Ack) -> None:
        """Acknowledge messages, and respond only if the command has a request id."""
        is_awaited = request.HasField("request_id")
        respond = partial(self._send_ack_result, request) if is_awaited else _no_response
        consumer = self._all.get(request.consumer_id)
        if consumer is None or consumer.session is None:
            respond(_not_found())
        elif request.transaction_low or request.transaction_high:
            consumer.acknowledge_in_transaction(consumer.session, request, respond)
        else:
            consumer.acknowledge(consumer.session, request, respond)

    def _send_ack_result(self, request: pb.Ack, error: Exception | None) -> None:
        self.client.send(
            "ack_result",
            consumer_id=request.consumer_id,
            request_id=request.request_id,
            **({} if error is None else error_fields(error)),
        )

    def redeliver(self, request: pb.Redeliver) -> None:
        consumer = self._all.get(request.consumer_id)
        if consumer is not None and consumer.session is not None:
            consumer.redeliver(consumer.session, request)

    def seek(self, request: pb.Seek) -> None:
        self._request(
            request.consumer_id, request.request_id, lambda one, session: one.seek(session, request)
        )

    def unsubscribe(self, request: pb.Unsubscribe) -> None:
        self._request(
            request.consumer_id,
            request.request_id,
            lambda one, session: one.unsubscribe(session, request),
        )

    def get_last_id(self, request: pb.StreamRequest) -> None:
        self._request(
            request.stream_id,
            request.request_id,
            lambda one, session: one.send_last_id(session, request),
        )

    def get_stats(self, request: pb.GetConsumerStats) -> None:
        self._request(
            request.consumer_id,
            request.request_id,
            lambda one, session: one.send_stats(session, request),
        )

    def close(self, request: pb.StreamRequest) -> None:
        """Close a consumer. An unknown id counts as success."""
        if (consumer := self._all.get(request.stream_id)) is None:
            self.client.send("success", request_id=request.request_id)
        else:
            consumer.close(request.request_id)

    def _request(
        self,
        consumer_id: int,
        request_id: int,
        work: Callable[[PulsarConsumer, ConsumerSession], Work],
    ) -> None:
        consumer = self._all.get(consumer_id)
        if consumer is None or consumer.session is None:
            self.client.send("error", request_id=request_id, **error_fields(_not_found()))
        else:
            self.client.request(request_id, work(consumer, consumer.session))


class PulsarConsumer:
    """Connects one consumer of a client to a `ConsumerSession`."""

    def __init__(self, consumers: PulsarConsumers, request: pb.Subscribe) -> None:
        self.id = request.consumer_id
        self.session: ConsumerSession | None = None
        self._consumers = consumers
        self._client = consumers.client
        self._request = request
        self._traffic = TenantUse()
        self._is_shared = request.type in (SubscriptionKind.SHARED, SubscriptionKind.KEY_SHARED)
        self._epoch = request.consumer_epoch if request.HasField("consumer_epoch") else None
        self._is_renumbered = request.read_compacted and request.durable
        """Whether the rest of a compacted batch is sent as a whole one, so that it is acknowledged.

        Its batch indexes are then not those of the log.
        """
        self._cuts_erased = (
            (self._client.is_cpp_client or self._client.is_go_client)
            and request.durable
            and not (self._is_shared or request.read_compacted)
        )
        self._erased = ErasedBatches()
        self._skips_by_index = False
        """Whether the client seeks to an id, and will drop the messages before its batch index."""
        self._chunks = SentChunks()
        self._prefixes: Prefixes | None = None
        self._waiting: list[tuple[Delivery, bool]] = []
        """The deliveries behind a lookup of schema ids. Dispatch pauses while there are any."""
        self._lookup: asyncio.Task[None] | None = None
        self._parts: BatchParts
        self._encoder: RunEncoder
        self._unsent = Unsent(self._client.write, consumers.unsent_total)
        self._partition = -1
        self._seek_key = ("", "", "")
        self._opening: asyncio.Task[None] | None = None
        self._early: list[Notification] = []
        self._pending_acknowledgements = 0
        self._close_request: int | None = None
        self._is_discarded = False

    # --- opening

    def start(self) -> None:
        """Open the session in the background, and then respond to the subscribe command."""
        self._opening = self._client.request(self._request.request_id, self._open())

    async def _open(self) -> None:
        client, consumers = self._client, self._consumers
        try:
            client.check_stream_limit()
            opening = self._open_request()
            if opening.schema is not None and opening.schema.type in DECODED_TYPES:
                self._prefixes = Prefixes(client.broker.subjects, TopicName.parse(opening.topic))
            self.session = await client.broker.open_consumer(
                consumers.login.principal_for(self),
                opening,
                self._deliver,
                self._on_ended,
                client.backlog_bytes if self._prefixes is None else self._backlog_bytes,
                self._on_event,
            )
            self.session.deliver_runs_to(self._deliver)
            self._parts = BatchParts(client, self.session, consumers.guesses)
            self._traffic = consumers.login.principal.traffic(opening.topic)
            await consumers.schemas.consumer_opened(opening.topic, opening.schema)
            if self.session.closed:
                raise NotOwner(f"{opening.topic} closed the new consumer; subscribe again")
        except BaseException:
            self._opening = None
            self.discard()
            raise
        self._opening = None
        self._erased.sought_ordinal = consumers.seeks.pop(self._seek_key, -1)
        client.send("success", request_id=self._request.request_id)
        for event in self._early:
            self._on_event(event)

    def _open_request(self) -> OpenConsumer:
        request = self._request
        name, subscription = TopicName.parse(text(request.topic)), text(request.subscription)
        _check_supported(request)
        self._partition = name.partition
        self._encoder = self._new_encoder()
        self._seek_key = (self._consumers.login.principal.role, name.full, subscription)
        start, time_ms = None, 0
        if request.start_ago_s:
            time_ms = max(self._client.broker.clock.wall_ms() - request.start_ago_s * 1000, 1)
        elif request.HasField("start") and not request.durable:
            start = start_position(request.start)
        return OpenConsumer(
            topic=name.full,
            subscription=subscription,
            kind=SubscriptionKind(request.type),
            initial_position=InitialPosition(bool(request.initial_position)),
            durable=request.durable,
            consumer_name=text(request.consumer_name),
            start=start,
            start_inclusive=True,
            start_time_ms=time_ms,
            start_ordinal=None if request.durable else self._consumers.seeks.get(self._seek_key),
            must_exist=not request.may_create,
            replicated=request.replicated,
            whole_entries=True,
            takes_shares=False,
            cuts_erased=self._cuts_erased,
            read_compacted=request.read_compacted,
            priority_level=request.priority_level,
            schema=schema_of(request.schema),
            hash_ranges=_hash_ranges(request),
            allows_out_of_order=(
                request.type == SubscriptionKind.KEY_SHARED
                and request.key_shared.allows_out_of_order
            ),
            properties=_properties(request),
        )

    # --- delivering

    def _new_encoder(self) -> RunEncoder:
        return RunEncoder(self.id, self._partition, self._epoch, self._client.max_message_bytes)

    def _backlog_bytes(self) -> int:
        return sys.maxsize if self._waiting else self._client.backlog_bytes()

    def _deliver(self, deliveries: Sequence[Delivery | RunDelivery]) -> None:
        session = self.session
        if session is None or self._close_request is not None:
            return
        for delivery in deliveries:
            if isinstance(delivery, RunDelivery):
                self._deliver_run(session, delivery)
            else:
                self._deliver_converted(session, delivery, may_be_chunk=self._is_shared)
        if self._unsent.messages:
            self._unsent.send(session.permits)

    def _deliver_run(self, session: ConsumerSession, delivery: RunDelivery) -> None:
        """Send the batches of Pulsar's producers unchanged, if all are and nothing is waiting."""
        if (
            self._parts.is_empty
            and not (self._cuts_erased or self._unsent.messages or self._waiting)
            and (encoded := self._encoder.encode(delivery))
        ):
            data, batch_bytes = encoded
            self._traffic.count_out(delivery.messages, batch_bytes)
            self._client.write(data)
            return
        for one in delivery.singly():
            self._deliver_converted(session, one, may_be_chunk=False)

    def _deliver_converted(
        self, session: ConsumerSession, delivery: Delivery, *, may_be_chunk: bool
    ) -> None:
        unprefixed = None
        if self._waiting:
            self._waiting.append((delivery, may_be_chunk))
            return
        if (prefixes := self._prefixes) is not None:
            try:
                unprefixed = prefixes.view_of(delivery.entry)
            except UnknownIds as unknown:
                self._waiting.append((delivery, may_be_chunk))
                self._lookup = self._client.spawn(self._look_up(session, prefixes, unknown.ids))
                return
        is_renumbered = self._is_renumbered or (
            self._cuts_erased and self._erased.renumbers(delivery, session)
        )
        batches = self._batches_of(delivery, is_renumbered, unprefixed)
        if session.partly_acknowledged:
            batches[0] = self._parts.without_acknowledged(delivery, batches[0])
        if delivery.skip or batches[0].messages > 1 or len(batches) > 1:
            session.permits -= sum(map(self._permits_for, batches)) - _charged(delivery)
        elif may_be_chunk:
            self._chunks.add(delivery, session)
        is_split = len(batches) > 1 and not any(one.entry_id & EARLY_CHUNK for one in batches)
        for outbound in batches:
            entry_id, batch, _, pending = outbound
            messages = self._permits_for(outbound)
            self._traffic.count_out(messages, len(batch))
            frame = encode(
                "deliver",
                len(batch),
                consumer_id=self.id,
                message_id=id_fields(delivery.ledger_id, entry_id, partition=self._partition),
                redelivery_count=delivery.redelivery_count,
                pending=words_of(pending) if pending else None,
                consumer_epoch=self._epoch,
            )
            if is_split or self._unsent.messages:
                self._unsent.add(Command(frame, batch, messages, needs_permit=is_split))
            else:
                self._client.write(frame)
                self._client.write(batch)

    async def _look_up(self, session: ConsumerSession, prefixes: Prefixes, ids: set[int]) -> None:
        try:
            await prefixes.look_up(ids)
        except MagnetarError as error:
            _log.warning("%s: cannot look up a schema id: %s", session.topic, error)
            self._finish()
            return
        waiting, self._waiting = self._waiting, []
        if self._close_request is None:
            for delivery, may_be_chunk in waiting:
                self._deliver_converted(session, delivery, may_be_chunk=may_be_chunk)
            self._unsent.send(session.permits)
            session.resume()

    def _drop_waiting(self) -> int:
        """Give up the lookup, and return the number of messages that have waited for it."""
        if self._lookup is not None:
            self._lookup.cancel()
        waiting, self._waiting = self._waiting, []
        return sum(_charged(delivery) for delivery, _ in waiting)

    def _permits_for(self, outbound: Outbound) -> int:
        """Return how many permits come back. Java's client returns none for what a bitmap omits."""
        if outbound.pending and self._client.java_version:
            return outbound.pending.bit_count()
        return outbound.messages

    def add_permits(self, session: ConsumerSession, permits: int) -> None:
        session.add_permits(min(permits, MAX_PERMITS - session.permits))
        self._unsent.send(session.permits)

    def _batches_of(
        self, delivery: Delivery, is_renumbered: bool, unprefixed: Unprefixed | None
    ) -> list[Outbound]:
        max_bytes = self._client.max_message_bytes
        try:
            if delivery.picked and not is_renumbered:
                batches = [with_gaps(delivery, max_bytes, unprefixed)]
            else:
                form = self._parts.form_of(delivery) if self._is_shared else PartForm.BITMAP
                batches = batches_of(
                    delivery,
                    may_split=self._is_shared,
                    max_bytes=max_bytes,
                    form=form,
                    unprefixed=unprefixed,
                )
                if form is not PartForm.SINGLES and batches[0].entry_id != delivery.entry_id:
                    self._parts.expect_no_indexes((delivery.ledger_id, delivery.entry_id))
            if len(batches) == 1 and len(batches[0].batch) <= max_bytes:
                return batches
            return [part for one in batches for part in self._fitted(one, max_bytes)]
        except (InvalidFrame, NotSupported) as error:
            return [self._unreadable(delivery, error)]

    def _fitted(self, whole: Outbound, max_bytes: int) -> list[Outbound]:
        if len(whole.batch) <= max_bytes:
            return [whole]
        parts = in_chunks(whole, max_bytes, b"%x" % self._client.broker.random.getrandbits(128))
        if len(parts[0].batch) > max_bytes + METADATA_BYTES:
            _log.warning(
                "%s: a batch of %d bytes makes Pulsar's Java and Go consumers reconnect; raise the"
                " cluster's max_message_size_bytes, or use a shared subscription",
                self._seek_key[1],
                len(whole.batch),
            )
        return parts

    def _unreadable(self, delivery: Delivery, error: MagnetarError) -> Outbound:
        """Return a batch with a wrong checksum, which the client reports and does not pass on."""
        _log.error(
            "%s: entry %d:%d cannot be converted for a Pulsar consumer: %s",
            self._seek_key[1],
            delivery.ledger_id,
            delivery.entry_id,
            error,
        )
        return Outbound(delivery.entry_id, UNREADABLE, 1)

    def _on_event(self, event: Notification) -> None:
        if self._opening is not None:
            self._early.append(event)
        elif self.session is None:
            return
        elif event in (ConsumerEvent.BECAME_ACTIVE, ConsumerEvent.STANDS_BY):
            is_active = event is ConsumerEvent.BECAME_ACTIVE
            if self._request.type == SubscriptionKind.FAILOVER:
                self._client.send("active_changed", consumer_id=self.id, is_active=is_active)
        elif event is ConsumerEvent.END_OF_TOPIC and not self._client.is_go_client:
            self._client.send("end_of_topic", consumer_id=self.id)
        elif isinstance(event, Repositioned):
            # A client drops its queue only when it reconnects. The seek is still using the session.
            self._remember_position(self.session)
            self._finish(close_soon=True)

    def _remember_position(self, session: ConsumerSession) -> None:
        if self._skips_by_index or not self._request.durable:
            self._consumers.seeks[self._seek_key] = session.first_unacknowledged

    # --- the client's requests

    def _has_log_indexes(self, session: ConsumerSession, position: MessagePosition) -> bool:
        """Return whether the client certainly knows this batch by the indexes of the log."""
        if self._cuts_erased and session.has_erased:
            return self._erased.has_log_indexes(position, session)
        return not self._is_renumbered

    def acknowledge(
        self,
        session: ConsumerSession,
        request: pb.Ack,
        respond: Callable[[MagnetarError | None], None],
    ) -> None:
        """Acknowledge messages, and call `respond` once that is durable or has failed."""
        positions, refusal = self._acknowledged(session, request)
        if request.HasField("validation_error"):
            _log.warning(
                "%s: consumer %r of %r has discarded %s, which it cannot read (Pulsar's error %d)",
                session.topic,
                session.name,
                session.subscription_name,
                ", ".join(f"{one.ledger_id}:{one.entry_id}" for one in positions[:10]),
                request.validation_error,
            )
        self._pending_acknowledgements += 1
        is_awaited = respond is not _no_response or self._close_request is not None
        # A collected acknowledgement keeps its callback, so that one must be small.
        done = partial(self._answer, respond, refusal) if is_awaited else self._stored
        if request.type == CUMULATIVE:
            last = positions[-1] if positions else None
            session.acknowledge((), last, done, is_awaited=is_awaited)
        else:
            session.acknowledge(positions, None, done, is_awaited=is_awaited)

    def _answer(
        self,
        respond: Callable[[MagnetarError | None], None],
        refusal: InvalidArgument | None,
        error: MagnetarError | None,
    ) -> None:
        respond(error or refusal)
        self._stored(error)

    def _stored(self, _error: MagnetarError | None) -> None:
        self._pending_acknowledgements -= 1
        self._finish_if_done()

    def _acknowledged(
        self, session: ConsumerSession, request: pb.Ack
    ) -> tuple[Sequence[MessagePosition], InvalidArgument | None]:
        """Return the positions that a command names, as `_narrowed` does."""
        if self._parts.allows_all(()) and (entry_ids := entry_ids_of(request)) is not None:
            return entry_ids, None
        positions = [  # the client acknowledges a renumbered entry with its last message
            one
            for one in _positions(request.message_ids)
            if not one.batch_mask or self._has_log_indexes(session, one)
        ]
        return self._narrowed(positions)

    def _narrowed(
        self, positions: list[MessagePosition]
    ) -> tuple[list[MessagePosition], InvalidArgument | None]:
        """Return what the client may acknowledge, and an error if a position was left out."""
        if self._parts.allows_all(positions):
            return positions, None
        allowed = []
        refusal = None
        for position in positions:
            if self._parts.may_acknowledge(position):
                allowed.append(position)
            elif refusal is None:
                refusal = InvalidArgument(
                    f"the batch {position.ledger_id}:{position.entry_id} is divided among"
                    " consumers; acknowledge its messages when they arrive again"
                )
        return allowed, refusal

    def acknowledge_in_transaction(
        self, session: ConsumerSession, request: pb.Ack, respond: Callable[[Exception | None], None]
    ) -> None:
        """Add an acknowledgement to the command's transaction, and then call `respond`."""

        async def work() -> None:
            try:
                await self._make_pending(session, request)
            except Exception as error:
                respond(error)
            else:
                respond(None)
            self._stored(None)

        self._pending_acknowledgements += 1
        self._client.request(request.request_id, work())

    async def _make_pending(self, session: ConsumerSession, request: pb.Ack) -> None:
        if self._is_renumbered or not self._request.durable:
            raise NotSupported(
                "a transaction cannot acknowledge for a compacted or non-durable subscription;"
                " acknowledge without it"
            )
        positions, is_cumulative = _positions(request.message_ids), request.type == CUMULATIVE
        if any(one.batch_mask and not self._has_log_indexes(session, one) for one in positions):
            raise NotSupported(
                "a transaction cannot acknowledge a part of a batch that compaction may have"
                " renumbered; turn off batch index acknowledgement"
            )
        positions, refusal = self._narrowed(positions)
        if refusal is not None:
            raise refusal
        positions = [*map(self._erased.without_erased, positions)]
        last = positions[-1] if is_cumulative and positions else None
        try:
            await self._client.broker.transactions.acknowledge(
                self._consumers.login.principal,
                transaction_id_of(request),
                session.topic,
                session.subscription_name,
                () if is_cumulative else positions,
                last,
            )
        except TransactionAborted, TransactionConflict:
            if last is not None:  # unlike the SDK, the client does not return them
                session.negative(session.in_flight_through(last), 0, ABORTED_REASON, counted=False)
            raise

    def redeliver(self, session: ConsumerSession, request: pb.Redeliver) -> None:
        """Redeliver the named messages or, if there are none, all that the consumer holds."""
        if request.message_ids:
            positions = [
                one if self._has_log_indexes(session, one) else replace(one, batch_mask=0)
                for one in _positions(request.message_ids)
            ]
            session.redeliver(self._chunks.completed(positions))
            return
        if request.HasField("consumer_epoch"):
            self._epoch = request.consumer_epoch
            self._encoder = self._new_encoder()
        unsent = self._unsent.clear() + self._drop_waiting()  # they are redelivered too
        if not session.redeliver_all(counted=self._is_shared):
            self._finish()
        elif unsent:
            session.add_permits(unsent)

    async def seek(self, session: ConsumerSession, request: pb.Seek) -> None:
        """Move the subscription to a message id or a publish time. The client then reconnects."""
        if request.HasField("message_id"):
            start = start_position(request.message_id)
            self._skips_by_index = self._cuts_erased and start.entry_id >= 0
            await session.seek(replace(start, batch_index=0) if self._is_renumbered else start)
        elif request.HasField("time_ms"):
            await session.seek(None, InitialPosition.EARLIEST, request.time_ms)
        else:
            raise InvalidArgument("a seek needs a message id or a time")
        self._client.send("success", request_id=request.request_id)

    async def unsubscribe(self, session: ConsumerSession, request: pb.Unsubscribe) -> None:
        """Delete the subscription. With `force`, do so even if it has other consumers."""
        if request.force:
            self.discard()
            topic, name = session.topic, session.subscription_name
            async with self._client.context.administration.request(
                self._consumers.login.principal,
                ops.Subscriptions.delete,
                Resource.of(TopicName.parse(topic), name),
                audit=AuditEntry(f"delete subscription {name!r} of {topic}"),
            ) as api:
                await api.subscriptions.delete(topic, name, force=True)
        else:
            await session.unsubscribe()
            self.discard()
        self._client.send("success", request_id=request.request_id)

    async def send_last_id(self, session: ConsumerSession, request: pb.StreamRequest) -> None:
        """Respond with the id of the topic's last message, and the acknowledged position."""
        entry, through = await session.last_entry(), await session.acknowledged_through()
        last = id_fields(-1, -1)
        if entry is not None:
            # A client that starts at the last message takes a later position for an empty topic.
            through = min(through, entry.position)
            messages = messages_of(entry.body) if entry.body else entry.count
            if entry.removed and self._is_renumbered:
                messages = entry.present.bit_count()
            index = messages - 1 if messages > 1 else -1
            if entry.removed and not self._is_renumbered:
                index = entry.present.bit_length() - 1
            last = id_fields(entry.ledger_id, entry.entry_id, batch_index=index)
        self._client.send(
            "last_id",
            request_id=request.request_id,
            last={**last, "partition": self._partition},
            acknowledged_through=id_fields(through.ledger_id, through.entry_id),
        )

    async def send_stats(self, session: ConsumerSession, request: pb.GetConsumerStats) -> None:
        backlog = session.backlog_messages  # this also brings `unacknowledged` up to date
        self._client.send(
            "consumer_stats",
            request_id=request.request_id,
            consumer_name=session.name,
            permits=max(session.permits, 0),
            unacknowledged=session.unacknowledged,
            address=str(self._client.address),
            type=TYPES[SubscriptionKind(self._request.type)],
            backlog=backlog,
        )

    # --- ending

    def close(self, request_id: int) -> None:
        """Close at the client's request, once its acknowledgements are durable."""
        self._close_request = request_id
        if self._pending_acknowledgements and self.session is not None:
            self.session.write_acknowledgements()
        self._finish_if_done()

    def _finish_if_done(self) -> None:
        if self._close_request is not None and not self._pending_acknowledgements:
            self._finish()

    def _finish(self, *, close_soon: bool = False) -> None:
        if self._is_discarded:
            return
        if self._close_request is not None and self.session and not self._is_shared:
            self.session.redeliver_all(counted=False)  # this client will not reconnect
        self.discard(close_soon=close_soon)
        if self._close_request is None:
            self._client.send("close_consumer", stream_id=self.id, request_id=NO_REQUEST)
        else:
            self._client.send("success", request_id=self._close_request)

    def _on_ended(self, error: MagnetarError) -> None:
        if self._opening is None:
            self._finish()

    def discard(self, *, close_soon: bool = False) -> None:
        """Forget the consumer without telling its client.

        Its messages do not count as failed: clients send dead letters by that count, and would
        include messages that they had only prefetched.
        """
        if self._is_discarded:
            return
        self._is_discarded = True
        self._consumers.remove(self)
        self._unsent.clear()
        self._drop_waiting()
        if self._opening is not None:
            self._opening.cancel()
        session, self.session = self.session, None
        if session is not None:
            self._parts.close()
        if session is not None and close_soon:
            session.permits = 0
            asyncio.get_running_loop().call_soon(lambda: session.close(counted=False))
        elif session is not None:
            session.close(counted=False)
        free_when_unused(self)


def _charged(delivery: Delivery) -> int:
    """Return the permits that dispatch has taken for a delivery."""
    count = parse_header(parse_prefix(delivery.entry)[1]).count
    return count - int.from_bytes(delivery.skip, "little").bit_count()


def _check_supported(request: pb.Subscribe) -> None:
    if not request.subscription:
        raise InvalidArgument("the subscription name is missing")
    if request.type not in TYPES:
        raise NotSupported(f"unknown subscription type {request.type}")


def _properties(request: pb.Subscribe) -> tuple[tuple[str, str], ...]:
    """Return none if they cannot be stored, because Pulsar accepts such a consumer."""
    try:
        wanted = {text(pair.key): text(pair.value) for pair in request.subscription_properties}
        return changed_properties((), wanted, "subscription")
    except (InvalidArgument, InvalidFrame) as error:
        _log.warning("ignored the properties from a consumer of %r: %s", request.topic, error)
        return ()


def _hash_ranges(request: pb.Subscribe) -> HashRanges | None:
    if not request.key_shared.mode:
        return None
    is_reader = request.type == SubscriptionKind.EXCLUSIVE and not request.durable
    if not is_reader and request.type != SubscriptionKind.KEY_SHARED:
        raise NotSupported("sticky hash ranges need a Key_Shared subscription or a reader")
    return HashRanges((named.first, named.last) for named in request.key_shared.ranges)


def _positions(message_ids: Iterable[pb.MessageId]) -> list[MessagePosition]:
    return [found for one in message_ids if (found := acknowledged_position(one)) is not None]


def _no_response(_error: Exception | None) -> None:
    pass


def _not_found() -> ConsumerNotFound:
    return ConsumerNotFound("the consumer is reconnecting; try again")
