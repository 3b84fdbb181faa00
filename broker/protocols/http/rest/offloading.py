"""Routes that offload a topic, and the check of the store that Pulsar's policies may name."""

from http import HTTPStatus
from typing import Final

from pydantic.alias_generators import to_camel

from broker.protocols.http.rest.messages import position_of
from broker.protocols.http.rest.models import CompactionStatus, OffloadPolicies, Position
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration import operations as ops
from magnetar.admin.topic_values import OffloadStats, TopicStats
from magnetar.errors import InvalidArgument, ResourceInUse
from magnetar.message_id import MessageId
from magnetar.topic import TopicName
from serverlib.runtime.object_store import ObjectStore
from serverlib.runtime.s3_store import S3Store

ROUTES: Final = RouteTable()
OFFLOAD: Final = "/admin/v2/{domain}/{tenant}/{namespace}/{topic}/offload"


class OffloadStatus(CompactionStatus):
    """The status of a topic's offloading."""

    first_unoffloaded_message: Position


def check_store(call: Call, wanted: OffloadPolicies | None) -> None:
    """Raise InvalidArgument if the policies have credentials, or name another store than ours.

    The error shows neither value: one may be a secret, and the other is the brokers' set-up.
    """
    offloading = call.broker.parts.offloading
    own = _fields_of(offloading.store.objects) if offloading else {}
    for name, value in wanted or ():
        if not value or isinstance(value, int):
            continue
        kind = name.removeprefix("s3_").removeprefix("managed_ledger_offload_")
        text = str(value).lower() if kind == "driver" else str(value).rstrip("/")
        if text not in own.get(kind, ()):
            alias = OffloadPolicies.model_fields[name].alias or to_camel(name)
            problem = "differs from the brokers' store" if own else "cannot be used without a store"
            raise InvalidArgument(
                f"{alias} {problem}, and only their option --object-store chooses one; leave out"
                " the driver, bucket, region, endpoint and credentials"
            )


def _fields_of(store: ObjectStore) -> dict[str, tuple[str, ...]]:
    if not isinstance(store, S3Store):
        return {"driver": ("filesystem",), "file_system_uri": (f"file://{store.location}",)}
    return {
        "driver": ("aws-s3", "s3"),
        "bucket": (store.bucket.name,),
        "region": (store.bucket.region,),
        "service_endpoint": (store.bucket.endpoint.rstrip("/"),),
    }


@ROUTES.add("PUT", OFFLOAD, ops.Topics.offload, body=Position | None, in_use=HTTPStatus.CONFLICT)
async def _offload(call: Call) -> None:
    """Start to offload the ledgers before a message, or all of them."""
    topics, before = call.administration.topics, None
    state = (await topics.stats(call.topic)).offload
    if state is not None and state.requested and state.status == "RUNNING":
        raise ResourceInUse(f"{call.topic} is being offloaded already; wait for the status SUCCESS")
    if (limit := call.body) is not None:
        own = TopicName.parse(call.topic).partition  # Pulsar's tools send -1 for a partition too
        partition = own if own >= 0 else limit.partition_index
        before = MessageId(partition, limit.ledger_id, limit.entry_id, -1)
    await topics.offload(call.topic, before=before)


@ROUTES.add("GET", OFFLOAD, ops.Topics.stats)
async def _status(call: Call) -> OffloadStatus:
    """Get the status of a topic's offloading."""
    stats = await call.administration.topics.stats(call.topic)
    state = stats.offload or OffloadStats()
    return OffloadStatus.model_validate(
        {
            "status": state.status,
            "last_error": state.last_error,
            "first_unoffloaded_message": position_of(_first_unoffloaded(stats)),
        }
    )


def _first_unoffloaded(stats: TopicStats) -> MessageId | None:
    """Return None, which stands for the start, if the topic is partitioned or has no object."""
    if stats.partitions or not any(one.offloaded for one in stats.ledgers):
        return None
    partition, last = TopicName.parse(stats.topic).partition, stats.ledgers[-1]
    for one in stats.ledgers:
        if one.entries and not one.offloaded:
            return MessageId(partition, one.ledger_id, 0, -1)
    return MessageId(partition, last.ledger_id, last.entries, -1)
