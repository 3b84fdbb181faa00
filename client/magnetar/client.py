"""The client, which creates producers, consumers and readers."""

from __future__ import annotations

import asyncio
import logging
import os
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import Context
from random import Random
from typing import TYPE_CHECKING, TypeVar

from magnetar.argument_range import check_range
from magnetar.authentication import (
    Authentication,
    AuthenticationTLS,
    certificate_files,
    from_environment,
)
from magnetar.batch_receive_policy import BatchReceivePolicy
from magnetar.concurrency.closable import Closable, in_own_loop
from magnetar.concurrency.opening import opening
from magnetar.concurrency.together import all_done
from magnetar.dead_letter import REDRIVE
from magnetar.dead_letter_policy import DeadLetterPolicy
from magnetar.entry import Codec
from magnetar.entry.layout import MAX_MESSAGES_A_BATCH
from magnetar.enums import (
    CompressionType,
    ConsumerType,
    HashingScheme,
    InitialPosition,
    PartitionsRoutingMode,
    ProducerAccessMode,
    check_choice,
)
from magnetar.errors import AlreadyClosed, InvalidArgument, MagnetarError, NotSupported
from magnetar.handlers.handling import Handling
from magnetar.interceptors import (
    ConsumerInterceptor,
    Interceptor,
    ProducerInterceptor,
    check_interceptors,
    select_interceptors,
)
from magnetar.links.backoff import MAX_BACKOFF_MS
from magnetar.links.connection import Connections, ConnectionSettings
from magnetar.links.service_url import ServiceUrl
from magnetar.links.topic_watch import TopicWatches
from magnetar.links.trust import ClientTls
from magnetar.many_topics.multi_topic_consumer import MultiTopicConsumer
from magnetar.many_topics.multi_topic_reader import AnyReader, MultiTopicReader, Start, single_start
from magnetar.many_topics.topic_choice import TopicPattern, Topics, chosen_topics
from magnetar.message_id import MessageId
from magnetar.receiving.consumer import TopicConsumer
from magnetar.receiving.consumer_options import NEXT_IS_PAUSED, ConsumerOptions
from magnetar.receiving.consuming import Consumer, OnActiveChanged
from magnetar.receiving.intercepted_consumer import topic_consumer
from magnetar.receiving.pull import PullConsumer, check_lease
from magnetar.receiving.reader import Reader
from magnetar.receiving.receive_queue import ReceiveQueue, check_size
from magnetar.redelivery_backoff import Delay, RedeliveryBackoff
from magnetar.redrive import RedriveOptions, RedriveReport, ignore_progress, redrive
from magnetar.runtime.clock import Clock, SystemClock
from magnetar.sending.intercepted_producer import (
    InterceptedPartitionedProducer,
    InterceptedProducer,
    with_interceptors,
)
from magnetar.sending.partitioned_producer import AnyProducer, PartitionedProducer, Routing
from magnetar.sending.producer import Producer
from magnetar.sending.producer_core import ProducerCore, ProducerLimits
from magnetar.sending.routing import MessageRouter
from magnetar.topic import TopicName
from magnetar.wire.listener_name import LISTENER_VARIABLE, parse_listener_name

if TYPE_CHECKING:
    from magnetar.admin.admin import Admin

_log = logging.getLogger(__name__)

Resource = TypeVar(
    "Resource",
    Producer,
    PartitionedProducer,
    TopicConsumer,
    MultiTopicConsumer,
    Reader,
    MultiTopicReader,
    PullConsumer,
)


class Client(Handling, Closable):
    """A client of a cluster. Create and use it inside one event loop.

    `service_url` names one or more brokers of the cluster. The default is MAGNETAR_SERVICE_URL, or
    else this machine. The client connects when the first producer, consumer or reader is created.

    With `magnetar://a1,a2;b1,b2` each namespace uses one of two sites. It leaves a site that is on
    standby or has failed for `site_switch_seconds`, but at most once in that time. To choose for
    yourself, give a `site_provider`: it gets a tenant/namespace every second, must not block, and
    returns the site's position in the URL, from 0. `admin` always uses the first site.

    `magnetar+tls://` connections trust the certificate authorities in `tls_trust_certs_file_path`.
    The default is the file named by MAGNETAR_TLS_TRUST_CERTS, or else the system's authorities.
    For mutual TLS, give `tls_certificate_file_path` and `tls_private_key_file_path`. Host names are
    always checked; `tls_server_name` replaces those of the URL in this check, as for a tunnel.

    `listener_name` selects the addresses that brokers were given with `--listener`, for a client
    outside their network. The default is MAGNETAR_LISTENER_NAME.

    `authentication` says who the client is. The default comes from MAGNETAR_TOKEN_FILE,
    MAGNETAR_TOKEN, MAGNETAR_OAUTH2_FILE, or MAGNETAR_USERNAME with MAGNETAR_PASSWORD.

    Both sides of a connection send something every `keep_alive_interval_seconds`, so that proxies
    do not close it as idle. If a broker is silent for three intervals and then does not respond,
    the client reconnects. The pause between failed attempts doubles from
    `initial_backoff_interval_ms` up to `max_backoff_interval_ms`, less a random part of up to half.
    """

    def __init__(
        self,
        service_url: str | None = None,
        *,
        operation_timeout_seconds: float = 30,
        connection_timeout_ms: int = 5000,
        keep_alive_interval_seconds: float = 10,
        initial_backoff_interval_ms: int = 50,
        max_backoff_interval_ms: int = 1000,
        tls_trust_certs_file_path: str | None = None,
        tls_certificate_file_path: str | None = None,
        tls_private_key_file_path: str | None = None,
        tls_server_name: str | None = None,
        listener_name: str | None = None,
        authentication: Authentication | None = None,
        site_switch_seconds: float = 10,
        site_provider: Callable[[str], int] | None = None,
        interceptors: Sequence[Interceptor] = (),
        clock: Clock | None = None,
        random: Random | None = None,
    ) -> None:
        url = ServiceUrl.parse(service_url) if service_url else ServiceUrl.default()
        if operation_timeout_seconds <= 0 or connection_timeout_ms <= 0:
            raise InvalidArgument("timeouts must be above 0")
        if site_switch_seconds < 0:
            raise InvalidArgument("site_switch_seconds is 0 or more")
        if keep_alive_interval_seconds < 0.05:
            raise InvalidArgument("keep_alive_interval_seconds is 0.05 or more")
        check_range("initial_backoff_interval_ms", initial_backoff_interval_ms, 1, MAX_BACKOFF_MS)
        check_range("max_backoff_interval_ms", max_backoff_interval_ms, 1, MAX_BACKOFF_MS)
        if isinstance(authentication, AuthenticationTLS) and not url.tls:
            raise InvalidArgument("AuthenticationTLS needs a URL that begins with magnetar+tls://")
        certificate, key = certificate_files(
            authentication, tls_certificate_file_path, tls_private_key_file_path
        )
        tls = ClientTls(tls_trust_certs_file_path, certificate, key, tls_server_name)
        if listener_name is None:
            listener_name = os.environ.get(LISTENER_VARIABLE, "").strip()
        self._settings = ConnectionSettings(
            operation_timeout_seconds,
            connection_timeout_ms / 1000,
            tls,
            keep_alive_interval_seconds,
            authentication or from_environment(),
            site_switch_s=site_switch_seconds,
            site_provider=site_provider,
            first_backoff_s=min(initial_backoff_interval_ms, max_backoff_interval_ms) / 1000,
            max_backoff_s=max_backoff_interval_ms / 1000,
            listener_name=listener_name and parse_listener_name(listener_name),
        )
        self._clock = clock or SystemClock()
        self._connections = Connections(url, self._settings, self._clock, random or Random())
        self._interceptors = check_interceptors(interceptors)
        self._watches = TopicWatches(self._connections)
        self._resources: list[AnyProducer | Consumer | AnyReader | PullConsumer] = []
        self._closing = self._closed = False
        self._closing_later: asyncio.Task[None] | None = None
        self._admin: Admin | None = None

    @opening
    async def create_producer(
        self,
        topic: str,
        producer_name: str = "",
        *,
        initial_sequence_id: int | None = None,
        send_timeout_millis: int = 30_000,
        compression_type: CompressionType = CompressionType.NONE,
        batching_enabled: bool = True,
        batching_max_messages: int = 16_384,
        batching_max_allowed_size_in_bytes: int = 128 * 1024,
        max_pending_bytes: int = 16 << 20,
        properties: Mapping[str, str] | None = None,
        access_mode: ProducerAccessMode = ProducerAccessMode.Shared,
        message_routing_mode: PartitionsRoutingMode = PartitionsRoutingMode.RoundRobinDistribution,
        hashing_scheme: HashingScheme = HashingScheme.Murmur3_32Hash,
        message_router: MessageRouter | None = None,
        interceptors: Sequence[Interceptor] = (),
    ) -> AnyProducer:
        """Create a producer. A missing topic is created if the namespace's policy allows it.

        With a `producer_name`, sequence ids continue from the last one stored under that name. With
        `initial_sequence_id` they continue from that number instead, so that messages sent again
        are recognised as duplicates. A message that is not durable within `send_timeout_millis` (0:
        no limit) fails with OperationTimeout; the timeout does not run while the topic's publish
        rate holds the producer back. Messages are batched while earlier batches are in flight,
        up to `batching_max_messages` and `batching_max_allowed_size_in_bytes`.

        `access_mode` says who else may publish to the topic; raises ProducerBusy if that is not
        possible now. WaitForExclusive waits for its turn without a time limit; cancel it to give
        up.

        On a partitioned topic, the hash of a message's key decides its partition, and
        `message_routing_mode` decides for messages without a key. A `message_router` decides for
        all messages. With `initial_sequence_id`, messages sent again go to the same partitions.

        Interceptors see each message and may change it; those of the client come first.
        """
        name = self._topic(topic)
        if initial_sequence_id is not None and initial_sequence_id < -1:
            raise InvalidArgument("initial_sequence_id is -1 or more")
        check_choice("compression_type", compression_type, CompressionType)
        check_choice("access_mode", access_mode, ProducerAccessMode)
        check_choice("message_routing_mode", message_routing_mode, PartitionsRoutingMode)
        check_choice("hashing_scheme", hashing_scheme, HashingScheme)
        limits = _producer_limits(
            batching_enabled,
            batching_max_messages,
            batching_max_allowed_size_in_bytes,
            max_pending_bytes,
        )

        def make(topic: TopicName, producer_class: type[Producer] = Producer) -> Producer:
            core = ProducerCore(
                self._clock,
                limits,
                codec=Codec(compression_type.value),
                initial_sequence_id=initial_sequence_id,
                send_timeout_s=send_timeout_millis / 1000,
            )
            core.producer_name = producer_name
            return producer_class(self._connections, topic, core, properties or {}, access_mode)

        chain = select_interceptors(ProducerInterceptor, self._interceptors, interceptors)
        partitions = await self._partitions(name)
        if not partitions:
            return await self._open(
                with_interceptors(make(name, InterceptedProducer if chain else Producer), chain)
            )
        routing = Routing(
            message_routing_mode,
            hashing_scheme,
            message_router,
            batching=batching_enabled,
            repeatable=initial_sequence_id is not None,
            exclusive=access_mode is not ProducerAccessMode.Shared,
        )
        producer_class: type[PartitionedProducer] = (
            InterceptedPartitionedProducer if chain else PartitionedProducer
        )
        return await self._open(
            with_interceptors(
                producer_class(
                    self._connections,
                    name,
                    partitions,
                    make,
                    self._watches,
                    routing,
                    producer_name=producer_name,
                    max_pending_bytes=max_pending_bytes,
                ),
                chain,
            )
        )

    @opening
    async def subscribe(
        self,
        topic: Topics | None = None,
        subscription_name: str = "",
        *,
        pattern: str | re.Pattern[str] | None = None,
        consumer_type: ConsumerType = ConsumerType.Exclusive,
        initial_position: InitialPosition = InitialPosition.Latest,
        consumer_name: str = "",
        receiver_queue_size: int | None = None,
        negative_ack_redelivery_delay_ms: int = 1000,
        redelivery_backoff: RedeliveryBackoff | Sequence[Delay] | None = None,
        unacked_messages_timeout_ms: int = 0,
        ack_grouping_time_ms: int = 50,
        hold_failed_keys: bool | None = None,
        dead_letter_policy: DeadLetterPolicy | None = None,
        batch_receive_policy: BatchReceivePolicy | None = None,
        on_active_changed: OnActiveChanged | None = None,
        filter: str = "",
        tags: str = "*",
        interceptors: Sequence[Interceptor] = (),
        replicate_subscription_state_enabled: bool = False,
    ) -> Consumer:
        """Create a consumer of a durable subscription. A new subscription starts at
        `initial_position`.

        `topic` is a topic, partitioned or not, or a list of topics. A `pattern` (or a compiled one
        as `topic`) subscribes to all matching topics of a namespace, including later ones:
        `persistent://tenant/namespace/orders-.*`, in RE2 syntax. Each topic has its own
        subscription of this name, which covers all its partitions.

        `receiver_queue_size` limits the number of prefetched messages. The default depends on their
        size, or is 1000 if several consumers share the messages. Raises ConsumerBusy if an
        exclusive subscription already has a consumer. Each broadcast consumer needs its own
        `consumer_name`.

        A failed message is delivered again after `redelivery_backoff`, which is a RedeliveryBackoff
        or a list of delays (`[1, 5, 30]` seconds; the last one repeats). The default is
        `negative_ack_redelivery_delay_ms`. A message that is not acknowledged within
        `unacked_messages_timeout_ms` (0: no limit) counts as failed. With `hold_failed_keys`, later
        messages with the same key wait for the failed one; None: only if the subscription is
        key-shared. A `dead_letter_policy` says when to give up.

        Acknowledgements that are not awaited are sent in groups, after at most
        `ack_grouping_time_ms` (0: at once).

        `on_active_changed(consumer, active)` is called when a failover consumer becomes active or
        inactive.

        `filter` (`"price > 100 AND region IN ('eu', 'us')"`) and `tags` (`"A || B"`) select
        messages. The broker does not send the others, and treats them as acknowledged. All
        consumers of a subscription must use the same selection, or ConsumerBusy is raised.
        InvalidArgument shows the position of a syntax error.

        `replicate_subscription_state_enabled` shares the subscription with the other clusters.

        Interceptors see each message and its outcome; those of the client come first.
        """
        chain = select_interceptors(ConsumerInterceptor, self._interceptors, interceptors)
        paused = NEXT_IS_PAUSED.get()
        NEXT_IS_PAUSED.set(False)  # the consumer's tasks inherit the context
        return await self._subscribe(
            chosen_topics(topic, pattern),
            ConsumerOptions(
                subscription_name,
                consumer_type,
                initial_position,
                consumer_name,
                receiver_queue_size,
                negative_ack_redelivery_delay_ms,
                redelivery_backoff,
                unacked_messages_timeout_ms,
                hold_failed_keys,
                dead_letter_policy,
                batch_receive_policy,
                filter,
                tags,
                on_active_changed,
                chain,
                ack_grouping_time_ms,
                replicate_subscription_state_enabled,
                paused=paused,
            ),
        )

    async def _subscribe(
        self, choice: tuple[TopicName, ...] | TopicPattern, options: ConsumerOptions
    ) -> Consumer:
        self._refuse_if_closed()
        if isinstance(choice, TopicPattern):
            choice = choice.for_subscription(options.subscription_name, options.dead_letter_policy)
        else:
            if len(choice) > 1 and not all(name.persistent for name in choice):
                raise NotSupported(
                    "a consumer of several topics takes persistent ones only; subscribe to those"
                    " that are not one by one"
                )
            if len(choice) == 1 and not await self._partitions(choice[0]):
                return await self._open(topic_consumer(self._connections, choice[0], options))
        return await self._open(
            MultiTopicConsumer(self._connections, self._watches, choice, options)
        )

    @opening
    async def create_reader(
        self,
        topic: str,
        start_message_id: Start = InitialPosition.Earliest,
        *,
        start_message_id_inclusive: bool = False,
        reader_name: str = "",
        receiver_queue_size: int | None = None,
        filter: str = "",
        tags: str = "*",
    ) -> AnyReader:
        """Create a reader that starts after a message, or at either end of the topic. With
        `start_message_id_inclusive` it starts at the message itself.

        It reads all partitions of a partitioned topic. There, the start is an end of the topic or a
        list of message ids, at most one for each partition; other partitions are read from their
        first message.

        `filter` and `tags` are those of `subscribe`.
        """
        name = self._topic(topic)

        def make(topic: TopicName, start: MessageId | InitialPosition) -> Reader:
            return Reader(
                self._connections,
                topic,
                self._queue(topic, receiver_queue_size),
                start,
                start_inclusive=start_message_id_inclusive,
                reader_name=reader_name,
                filter_text=filter,
                tags=tags,
            )

        if not await self._partitions(name):
            return await self._open(make(name, single_start(start_message_id)))
        return await self._open(
            MultiTopicReader(self._connections, self._watches, name, make, start_message_id)
        )

    @opening
    async def create_puller(
        self,
        topic: str,
        subscription_name: str,
        *,
        consumer_type: ConsumerType = ConsumerType.Shared,
        initial_position: InitialPosition = InitialPosition.Latest,
        consumer_name: str = "",
        lease_millis: int = 30_000,
        negative_ack_redelivery_delay_ms: int = 1000,
        redelivery_backoff: RedeliveryBackoff | Sequence[Delay] | None = None,
        hold_failed_keys: bool | None = None,
        dead_letter_policy: DeadLetterPolicy | None = None,
        filter: str = "",
        tags: str = "*",
    ) -> PullConsumer:
        """Create a consumer that receives messages only when it calls `pull`.

        Pulled messages are leased: those not settled within `lease_millis` are delivered again. The
        leases belong to the `consumer_name`, which is generated by default. The other arguments are
        those of `subscribe`.
        """
        name = self._topic(topic)
        check_lease(lease_millis)
        if not consumer_name and consumer_type is not ConsumerType.Broadcast:
            consumer_name = f"pull-{self._connections.random.getrandbits(64):016x}"
        options = ConsumerOptions(
            subscription_name,
            consumer_type,
            initial_position,
            consumer_name,
            negative_ack_redelivery_delay_ms=negative_ack_redelivery_delay_ms,
            redelivery_backoff=redelivery_backoff,
            hold_failed_keys=hold_failed_keys,
            dead_letter_policy=dead_letter_policy,
            filter=filter,
            tags=tags,
        )
        return await self._open(
            PullConsumer(
                self._connections, name, lambda: self._partitions(name), options, lease_millis
            )
        )

    @property
    def admin(self) -> Admin:
        """Administration of tenants, policies, topics and subscriptions, as in `magnetar admin`."""
        if self._admin is None:
            from magnetar.admin.admin import Admin
            from magnetar.admin.any_broker import AnyBroker

            self._admin = Admin(AnyBroker(self._connections))
        return self._admin

    async def redrive(
        self,
        dead_letter_topic: str,
        *,
        subscription: str = REDRIVE,
        to: str | None = None,
        max_messages: int | None = None,
        filter: str = "",
        tags: str = "*",
        patience_millis: int = 30_000,
        on_progress: Callable[[RedriveReport], None] = ignore_progress,
    ) -> RedriveReport:
        """Move dead letters back to their original topics, or to the topic `to`. Each is written
        once, and then acknowledged in `subscription` of the dead-letter topic.

        This moves at most `max_messages` of the messages that are there now. `filter` and `tags`
        select them as in `subscribe` (`"dead_letter.reason LIKE '%timeout%'"`); the others stay. It
        can be repeated at any time, also after an interruption. Raises TopicNotFound, ConsumerBusy
        while another redrive runs, and ConnectionFailed if nothing was moved for `patience_millis`.

        Dead letters stay at the site where they failed, so this covers every site of the service
        URL. If one cannot be reached, it raises after the others are done.
        """
        name = self._topic(dead_letter_topic)
        options = RedriveOptions(
            subscription, to or "", max_messages or 0, filter, tags, patience_millis
        )
        return await redrive(self._connections, name, options, on_progress)

    async def partitions_of(self, topic: str) -> int:
        """The topic's number of partitions; 0 if it is not partitioned."""
        return await self._partitions(self._topic(topic))

    @in_own_loop
    async def close(self) -> None:
        """Stop all handlers, then close all producers, consumers, readers and connections. Raises
        what a producer's `close` raises, also of one that has ended. Closing twice is fine.

        In a handler this returns at once, and the client is closed after that handler; the next
        `close` outside a handler waits for that.
        """
        first, self._closing = not self._closing, True
        if self._in_handler:
            await self.stop_listeners()
            if first:
                self._closing_later = asyncio.get_running_loop().create_task(
                    self._close(), name="magnetar close", context=Context()
                )
                self._closing_later.add_done_callback(_log_failed_close)
        elif first:
            await self._close()
        elif (later := self._closing_later) is not None:
            self._closing_later = None
            await later

    async def _close(self) -> None:
        try:
            await self._stop_handling()
        finally:
            self._closed = True
            await self._close_resources()

    async def _close_resources(self) -> None:
        try:
            await all_done(resource.close() for resource in self._resources)
        finally:
            await self._watches.close()
            await self._connections.close()

    def _topic(self, topic: str) -> TopicName:
        self._refuse_if_closed()
        return TopicName.parse(topic)

    def _refuse_if_closed(self) -> None:
        if self._closed:
            raise AlreadyClosed("the client is closed; make a new one")

    async def _partitions(self, name: TopicName, *, must_exist: bool = False) -> int:
        """The topic's number of partitions; 0 if it is not partitioned. Creates a missing topic;
        raises TopicNotFound instead if it `must_exist`."""
        if name.partition >= 0 or not name.persistent:
            return 0
        deadline_s = self._clock.monotonic_s() + self._settings.operation_timeout_s
        return await self._connections.partitions_of(name.full, deadline_s, must_exist=must_exist)

    def _queue(self, name: TopicName, size: int | None) -> ReceiveQueue:
        check_size(size)
        return ReceiveQueue(name.full, name.partition, fixed_window=size, holds=False)

    async def _open(self, resource: Resource) -> Resource:
        try:
            await resource.open(self._clock.monotonic_s() + self._settings.operation_timeout_s)
        except BaseException:
            with suppress(MagnetarError):
                await resource.close()
            raise
        self._resources = [*(known for known in self._resources if _needs_closing(known)), resource]
        return resource


def _log_failed_close(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        _log.error("closing the client from a handler failed: %s", error)


def _needs_closing(resource: AnyProducer | Consumer | AnyReader | PullConsumer) -> bool:
    return not resource.closed or (
        isinstance(resource, AnyProducer) and resource._has_unreported_failure
    )


def _producer_limits(
    batching: bool, batch_messages: int, batch_bytes: int, queue_bytes: int
) -> ProducerLimits:
    if batch_bytes < 1 or queue_bytes < 1:
        raise InvalidArgument("limits in bytes must be above 0")
    check_range("batching_max_messages", batch_messages, 1, MAX_MESSAGES_A_BATCH)
    return ProducerLimits(batch_bytes, batch_messages, queue_bytes=queue_bytes, batching=batching)
