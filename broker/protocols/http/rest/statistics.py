"""Statistics in Pulsar's format. Fields that Magnetar does not measure are omitted."""

from collections.abc import Mapping
from typing import Final

from pydantic import Field

from broker.protocols.http.rest.models import Model, PartitionedTopic, Position
from magnetar.admin.connection_values import ClientInfo
from magnetar.admin.topic_values import Lag, SubscriptionStats, TopicStats, Traffic
from magnetar.enums import ConsumerType
from metadata.ledgers import LedgerMetadata

TYPES: Final = {ConsumerType.KeyShared: "Key_Shared"}
"""The subscription types whose names differ in Pulsar."""


class Details(Model):
    """Selects the parts of the statistics to omit."""

    exclude_publishers: bool = False
    exclude_consumers: bool = False
    subscription_backlog_size: bool = True
    get_earliest_time_in_backlog: bool = False


class Connected(Model):
    """Who a producer or consumer is. Only administrators of the tenant get these fields."""

    user: str | None = None
    address: str | None = None
    client_version: str | None = None
    connection_id: str | None = None
    app_version: str | None = None


def _connected(client: ClientInfo | None) -> dict[str, str]:
    if client is None:
        return {}
    return {
        "user": client.user,
        "address": client.address,
        "client_version": client.library,
        "connection_id": client.connection_id,
    } | ({"app_version": client.app_version} if client.app_version else {})


class Publisher(Connected):
    producer_name: str


class Consumer(Connected):
    consumer_name: str
    available_permits: int
    msg_out_counter: int
    unacked_messages: int


class Subscription(Model):
    type: str
    msg_backlog: int
    msg_backlog_no_delayed: int
    backlog_size: int
    earliest_msg_publish_time_in_backlog: int
    last_acked_timestamp: int
    last_consumed_timestamp: int
    unacked_messages: int
    msg_delayed: int
    message_ack_rate: float
    msg_rate_redeliver: float
    msg_rate_out: float
    msg_throughput_out: float
    msg_out_counter: int
    bytes_out_counter: int
    total_msg_expired: int
    active_consumer_name: str | None = None
    is_durable: bool
    is_replicated: bool
    blocked_subscription_on_unacked_msgs: bool
    consumers: list[Consumer]
    blocked: list[str] = Field(description="The reasons why delivery to its consumers is blocked.")


class Replicator(Model):
    connected: bool
    msg_rate_out: float
    msg_throughput_out: float
    replication_backlog: int
    replication_delay_in_seconds: int
    waiting: str = Field(description="The reason why replication is waiting.")


class Topic(Model):
    """The statistics of a topic. Rates are per second, averaged over the last minute."""

    msg_rate_in: float
    msg_rate_out: float
    msg_throughput_in: float
    msg_throughput_out: float
    msg_in_counter: int
    bytes_in_counter: int
    msg_out_counter: int
    bytes_out_counter: int
    average_msg_size: float
    storage_size: int
    offloaded_storage_size: int
    backlog_size: int
    owner_broker: str
    topic_creation_time_stamp: int
    blocked: list[str] = Field(description="The reasons why the topic is blocked or throttled.")
    publishers: list[Publisher]
    waiting_publishers: int
    subscriptions: dict[str, Subscription]
    replication: dict[str, Replicator]


class Partitioned(Topic):
    """The statistics of a partitioned topic, summed over its partitions."""

    metadata: PartitionedTopic
    partitions: dict[str, Topic]


class Ledger(Model):
    ledger_id: int
    entries: int
    size: int
    offloaded: bool
    bookkeeper_deleted: bool
    metadata: str | None = None


class Cursor(Model):
    """A subscription's cursor."""

    messages_backlog: int
    messages_unacknowledged: int
    mark_delete_position: str | None = None


class Internal(Model):
    """The storage statistics of a topic. Ledgers are listed oldest first."""

    number_of_entries: int
    total_size: int
    current_ledger_size: int
    last_confirmed_entry: str
    state: str
    ledgers: list[Ledger]
    cursors: dict[str, Cursor]


class PartitionedInternal(Model):
    metadata: PartitionedTopic
    partitions: dict[str, Internal]


def _subscription(found: SubscriptionStats, details: Details) -> Subscription:
    active = next((one.name for one in found.consumers if one.active), None)
    earliest_ms = (found.oldest_backlog_ms or -1) if details.get_earliest_time_in_backlog else 0
    lag = found.lag or Lag()
    return Subscription(
        message_ack_rate=lag.acknowledged_per_second,
        msg_rate_redeliver=lag.failed_per_second,
        type=TYPES.get(found.type, found.type.name),
        msg_backlog=found.backlog_messages + found.scheduled_messages,
        msg_backlog_no_delayed=max(found.backlog_messages - found.delayed_messages, 0),
        backlog_size=found.backlog_bytes if details.subscription_backlog_size else -1,
        earliest_msg_publish_time_in_backlog=earliest_ms,
        last_acked_timestamp=found.last_acknowledged_ms,
        last_consumed_timestamp=found.last_delivered_ms,
        unacked_messages=found.unacknowledged_messages,
        msg_delayed=found.delayed_messages + found.scheduled_messages,
        msg_rate_out=found.outgoing.messages_per_second,
        msg_throughput_out=found.outgoing.bytes_per_second,
        msg_out_counter=found.outgoing.messages,
        bytes_out_counter=found.outgoing.bytes,
        total_msg_expired=found.expired_messages,
        active_consumer_name=active if found.type is ConsumerType.Failover else None,
        is_durable=found.durable,
        is_replicated=found.replicated,
        blocked_subscription_on_unacked_msgs=any(
            one.reason == "subscription_bound" for one in found.blocked
        ),
        consumers=[
            Consumer(
                **_connected(one.client),
                consumer_name=one.name,
                available_permits=one.permits,
                msg_out_counter=one.delivered_messages,
                unacked_messages=one.unacknowledged_messages,
            )
            for one in found.consumers
            if not details.exclude_consumers
        ],
        blocked=[one.text for one in found.blocked],
    )


def _rates(incoming: Traffic, outgoing: Traffic) -> dict[str, float]:
    return {
        "msg_rate_in": incoming.messages_per_second,
        "msg_rate_out": outgoing.messages_per_second,
        "msg_throughput_in": incoming.bytes_per_second,
        "msg_throughput_out": outgoing.bytes_per_second,
        "msg_in_counter": incoming.messages,
        "bytes_in_counter": incoming.bytes,
        "msg_out_counter": outgoing.messages,
        "bytes_out_counter": outgoing.bytes,
        "average_msg_size": incoming.bytes / incoming.messages if incoming.messages else 0.0,
    }


def topic_statistics(found: TopicStats, details: Details) -> Topic:
    """Convert the statistics of a topic, or the sums over its partitions, to Pulsar's format."""
    quotas = [one.quota for one in (found.partitions or (found,)) if one.quota is not None]
    return Topic.model_validate(
        {
            **_rates(found.incoming, found.outgoing),
            "storage_size": found.storage_bytes,
            "offloaded_storage_size": found.offload.offloaded_bytes if found.offload else 0,
            "backlog_size": sum(max(one.backlog_bytes, 0) for one in quotas),
            "owner_broker": found.owner,
            "topic_creation_time_stamp": found.created_ms,
            "blocked": [one.text for one in found.blocked],
            "publishers": [
                Publisher(producer_name=one.name, **_connected(one.client))
                for one in found.producers
                if not details.exclude_publishers
            ],
            "waiting_publishers": found.waiting_producers,
            "subscriptions": {one.name: _subscription(one, details) for one in found.subscriptions},
            "replication": {
                one.cluster: Replicator(
                    connected=one.connected,
                    msg_rate_out=one.outgoing.messages_per_second,
                    msg_throughput_out=one.outgoing.bytes_per_second,
                    replication_backlog=one.backlog_messages,
                    replication_delay_in_seconds=round(one.backlog_seconds),
                    waiting=one.waiting,
                )
                for one in found.replication
            },
        }
    )


def partitioned_statistics(found: TopicStats, details: Details, *, each: bool) -> Partitioned:
    """Convert the statistics of a partitioned topic to Pulsar's format.

    If `each` is true, the result also includes the statistics of every partition.
    """
    return Partitioned.model_validate(
        {
            **dict(topic_statistics(found, details)),
            "metadata": PartitionedTopic(partitions=len(found.partitions)),
            "partitions": {
                one.topic: topic_statistics(one, details) for one in found.partitions if each
            },
        }
    )


def ledger_metadata(record: LedgerMetadata) -> str:
    """Describe a ledger's record as text, which is the type that Pulsar's clients expect."""
    ensembles = ", ".join(
        f"{fragment.first_entry}=[{', '.join(fragment.ensemble)}]" for fragment in record.fragments
    )
    return (
        f"LedgerMetadata{{ensembleSize={record.ensemble_size},"
        f" writeQuorumSize={record.write_quorum}, ackQuorumSize={record.ack_quorum},"
        f" state={record.state.name}, ensembles={{{ensembles}}}}}"
    )


def internal_statistics(
    found: TopicStats, last: Position, metadata: Mapping[int, str] | None = None
) -> Internal:
    """Convert a topic's storage statistics. `last` is the position of its newest entry."""
    return Internal(
        number_of_entries=found.entries,
        total_size=found.storage_bytes - found.scheduled_bytes,
        current_ledger_size=found.ledgers[-1].size_bytes if found.ledgers else 0,
        last_confirmed_entry=f"{last.ledger_id}:{last.entry_id}",
        state="Terminated" if found.terminated else "LedgerOpened",
        ledgers=[
            Ledger(
                ledger_id=one.ledger_id,
                entries=one.entries,
                size=one.size_bytes,
                offloaded=one.offloaded,
                bookkeeper_deleted=one.store_only,
                metadata=metadata.get(one.ledger_id) if metadata else None,
            )
            for one in found.ledgers
        ],
        cursors={
            one.name: Cursor(
                messages_backlog=one.backlog_messages,
                messages_unacknowledged=one.unacknowledged_messages,
            )
            for one in found.subscriptions
        },
    )
