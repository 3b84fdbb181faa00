"""Routes for the overview and the nodes, which are the brokers."""

from typing import Final

from broker.features.queues.routing.values import DELAYED_TYPE, MatchType
from broker.protocols.http.rabbitmq.connections import connections_of
from broker.protocols.http.rabbitmq.listing import listed, with_columns
from broker.protocols.http.rabbitmq.queues import depth, listed_queues, message_stats
from broker.protocols.http.rabbitmq.route import Json, ManagementCall, ManagementRoute
from broker.service.administration import operations as ops
from magnetar import __version__
from magnetar.abridge import quoted
from magnetar.admin.topic_values import Traffic
from magnetar.errors import ResourceNotFound
from metadata.brokers import BrokerRegistration

API_VERSION: Final = "4.2.5"
"""The release of RabbitMQ whose API this is. Tools choose their calls by it."""


def listeners_of(broker: BrokerRegistration) -> list[Json]:
    """Return the ports of a broker."""
    return [
        {"node": broker.broker_id, "protocol": name, "ip_address": one.host, "port": one.port}
        for name, one in broker.addresses.items()
        if "@" not in name  # the same port under its address for another network
    ]


async def _overview(call: ManagementCall) -> Json:
    queues = await listed_queues(call)
    known = [one.usage for one in queues if one.usage]
    exchanges = await call.from_topologies(lambda _, topology: [len(topology.exchanges)])
    overview = {
        "product_name": "Magnetar",
        "product_version": __version__,
        "management_version": API_VERSION,
        "rabbitmq_version": API_VERSION,
        "erlang_version": "",
        "erlang_full_version": "",
        "cluster_name": call.context.cluster_id,
        "node": call.broker.settings.broker_id,
        "rates_mode": "basic",
        "default_queue_type": "classic",
        "statistics_db_event_queue": 0,
        "exchange_types": [{"name": one, "enabled": True} for one in (*MatchType, DELAYED_TYPE)],
        "churn_rates": {},
        "message_stats": message_stats(
            sum((one.incoming for one in known), Traffic()),
            sum((one.outgoing for one in known), Traffic()),
        ),
        "queue_totals": depth(
            sum(one.ready for one in known), sum(one.unacknowledged for one in known)
        ),
        "object_totals": {
            "connections": len(await connections_of(call)),
            "consumers": sum(one.consumers for one in known),
            "exchanges": sum(exchanges),
            "queues": len(queues),
        },
        "listeners": [
            one for broker in call.broker.directory.all() for one in listeners_of(broker)
        ],
    }
    if len(known) < len(queues):  # a partial sum would be too low
        overview["queue_totals"] = {}
    return with_columns(call, [overview])[0]


def _node(one: BrokerRegistration) -> Json:
    return {
        "name": one.broker_id,
        "type": "disc",
        "running": True,
        "being_drained": one.draining,
        "partitions": [],
        "rates_mode": "basic",
    }


async def _nodes(call: ManagementCall) -> object:
    return listed(call, [*map(_node, call.broker.directory.all())])


async def _get_node(call: ManagementCall) -> Json:
    for one in call.broker.directory.all():
        if one.broker_id == call.path["node"]:
            return _node(one)
    raise ResourceNotFound(f"no broker {quoted(call.path['node'])} is running; list the nodes")


async def _name(call: ManagementCall) -> Json:
    return {"name": call.context.cluster_id}


ROUTES: Final = (
    ManagementRoute("GET", "overview", ops.ANY_ROLE, _overview),
    ManagementRoute("GET", "cluster-name", ops.ANY_ROLE, _name),
    ManagementRoute("GET", "nodes", ops.ANY_ROLE, _nodes),
    ManagementRoute("GET", "nodes/{node}", ops.ANY_ROLE, _get_node),
)
