"""Finds the partitions and the owner of a topic, and the topics of a namespace."""

from collections.abc import Mapping
from contextlib import suppress

from broker.access.rules import Resource
from broker.features.transactions.api import PULSAR_ASSIGNMENT, PULSAR_COORDINATORS
from broker.protocols.pulsar import commands_pb2 as pb
from broker.protocols.pulsar.client import PulsarClient
from broker.protocols.pulsar.frames import text
from broker.protocols.pulsar.login import ConnectionLogin
from broker.service.administration import operations as ops
from broker.service.administration.topics.listing import split_namespace
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    InvalidTopicName,
    ResourceNotFound,
    TopicNotFound,
)
from magnetar.topic import TopicName
from metadata.brokers import PULSAR, broker_at, listener_key

PARTITIONS_FOUND, PARTITIONS_FAILED = 0, 1
OWNER_FOUND, OWNER_FAILED = 1, 2
PERSISTENT_TOPICS, NON_PERSISTENT_TOPICS = 0, 1


def partition_names(partitions_by_topic: Mapping[str, int]) -> list[str]:
    """Return the topics as Pulsar lists them: each partition, and each topic without partitions."""
    return [
        TopicName.parse(name).with_partition(number).full if partitions else name
        for name, partitions in sorted(partitions_by_topic.items())
        for number in range(partitions or 1)
    ]


class Lookups:
    """Handles the commands that find partitions, owners and topics."""

    def __init__(self, client: PulsarClient, login: ConnectionLogin) -> None:
        self._client = client
        self._login = login
        self._broker = client.broker

    def get_partitions(self, request: pb.GetPartitions) -> None:
        """Respond with a topic's number of partitions, without loading it."""
        work = self._get_partitions(request)
        self._client.request(request.request_id, work, "partitions", outcome=PARTITIONS_FAILED)

    async def _get_partitions(self, request: pb.GetPartitions) -> None:
        topic, partitions = text(request.topic), PULSAR_COORDINATORS
        if topic != PULSAR_ASSIGNMENT:
            found = await self._broker.lookup(
                self._login.principal, topic, must_exist=not request.may_create, load=False
            )
            partitions = found.partitions
        self._client.send(
            "partitions",
            request_id=request.request_id,
            outcome=PARTITIONS_FOUND,
            partitions=partitions,
        )

    def lookup(self, request: pb.Lookup) -> None:
        """Respond with the Pulsar URLs of a topic's owner, for the client's listener."""
        work = self._lookup(request)
        self._client.request(request.request_id, work, "lookup_result", outcome=OWNER_FAILED)

    async def _lookup(self, request: pb.Lookup) -> None:
        listener = text(request.listener).lower() or self._client.listener
        topic, principal = text(request.topic), self._login.principal
        if topic.startswith(f"{PULSAR_ASSIGNMENT}-partition-"):
            address = await self._broker.transactions.pulsar_endpoint(principal)
        else:
            try:
                found = await self._broker.lookup_with_probe(principal, topic, must_exist=True)
                address = found.owner_address
            except InvalidTopicName, TopicNotFound:
                # A watcher looks up its pattern as if it were a topic, and any broker can serve it.
                # A producer or consumer creates the topic, or gets the error, when it opens.
                address = str(self._broker.address)
        brokers = self._broker.directory.all()
        owner = broker_at(brokers, address)
        url, tls_url = ("", "") if owner is None else owner.pulsar_urls(listener)
        if not (url or tls_url):
            key = listener_key(PULSAR, listener)
            if listener and not any(key in one.more_addresses for one in brokers):
                raise InvalidArgument(
                    f"no broker has the listener {listener!r}; start them with --pulsar-listener"
                )
            raise ConnectionFailed(
                f"the owner of {topic}, {address}, does not serve Pulsar's"
                f" clients; start all brokers with --pulsar-{'listener' if listener else 'port'}"
            )
        self._client.send(
            "lookup_result",
            request_id=request.request_id,
            outcome=OWNER_FOUND,
            authoritative=True,
            url=url,
            tls_url=tls_url or None,
        )

    def get_topics(self, request: pb.GetTopics) -> None:
        """Respond with a namespace's topics, naming each partition. A missing one has none."""
        self._client.request(request.request_id, self._get_topics(request))

    async def _get_topics(self, request: pb.GetTopics) -> None:
        namespace, found = text(request.namespace), dict[str, int]()
        with suppress(ResourceNotFound, TopicNotFound):  # a pattern may wait for its namespace
            if request.mode != NON_PERSISTENT_TOPICS:
                found |= await self._broker.list_topics(self._login.principal, namespace)
            if request.mode != PERSISTENT_TOPICS:
                found |= dict.fromkeys(await self._non_persistent_topics(namespace), 0)
        self._client.send("topics", request_id=request.request_id, topics=partition_names(found))

    async def _non_persistent_topics(self, namespace: str) -> list[str]:
        resource = Resource(*split_namespace(namespace))
        async with self._client.context.administration.request(
            self._login.principal, ops.Topics.list, resource, audit=None
        ) as api:
            pages = [await api.topics.list(namespace)]
            while pages[-1].next_page:
                pages.append(await api.topics.list(namespace, page=pages[-1].next_page))
        # A client would unsubscribe from the topics that a partial list lacks.
        if silent := {broker for page in pages for broker in page.unreachable_brokers}:
            raise ConnectionFailed(
                f"cannot list the topics of {', '.join(sorted(silent))}; try again"
            )
        names = (one.name for page in pages for one in page.topics)
        return [name for name in names if not TopicName.parse(name).persistent]
