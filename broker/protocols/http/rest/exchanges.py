"""Routes for exchanges, queues and bindings. Pulsar has no equivalent."""

from __future__ import annotations

from base64 import b64decode
from dataclasses import asdict
from http import HTTPStatus
from typing import Any, Final, Literal

from pydantic import Field

from broker.access.rules import PRODUCE
from broker.protocols.http.rest.models import Count, MapOf, Model
from broker.protocols.http.rest.paging import PageInfo, ScopedQuery
from broker.protocols.http.rest.route import Call, Route
from magnetar.admin.exchange_values import (
    BindingInfo,
    ExchangeInfo,
    QueueDefaults,
    QueueInfo,
    QueuePolicy,
)
from magnetar.errors import InvalidArgument

EXCHANGES: Final = "/admin/v2/exchanges/{tenant}/{namespace}"
EXCHANGE: Final = EXCHANGES + "/{exchange}"
QUEUES: Final = "/admin/v2/queues/{tenant}/{namespace}"
QUEUE: Final = QUEUES + "/{queue}"
POLICIES: Final = "/admin/v2/queue-policies/{tenant}/{namespace}"
POLICY: Final = POLICIES + "/{queuePolicy}"
DEFAULTS: Final = "/admin/v2/queue-defaults/{tenant}/{namespace}"


class TopologyPage(Model):
    """`page` is the `nextPage` of the previous response."""

    page: str = ""


class QueueSettings(Model):
    """`arguments` are those of AMQP, such as `x-max-length`."""

    durable: bool = True
    auto_delete: bool = False
    arguments: MapOf[str, Any] = Field(default_factory=dict)


class ExchangeSettings(QueueSettings):
    """`arguments` are those of AMQP, such as `alternate-exchange`."""

    type: str = "direct"
    internal: bool = False


class Exchange(ExchangeSettings):
    name: str
    policy: str


class Queue(QueueSettings):
    name: str
    exclusive: bool
    topic: str
    policy: str
    operator_policy: str
    policy_definition: MapOf[str, Any]


class QueueSummary(Queue):
    """If `known` is false, no broker has the figures."""

    namespace: str
    known: bool
    ready: int
    unacknowledged: int
    consumers: int
    incoming_per_second: float
    outgoing_per_second: float


class QueueSummaries(Model):
    queues: list[QueueSummary]
    page: PageInfo


class QueueSearch(ScopedQuery):
    """`sort` is name, namespace, ready, unacknowledged, consumers, incoming or outgoing."""


class QueueConsumer(Model):
    """An AMQP consumer. `connection` is empty unless the caller may list connections."""

    name: str
    connection: str
    channel: int
    prefetch: int
    no_ack: bool
    exclusive: bool
    priority: int
    active: bool
    unacknowledged: int
    last_delivery_ms: int


class QueueCounts(Model):
    queue: Queue
    messages: int
    consumers: int
    dead_letter_problem: str
    unacknowledged: int
    incoming_per_second: float
    outgoing_per_second: float
    attached: list[QueueConsumer]


class UnroutableQuery(Model):
    """`namespace`, as tenant/namespace, narrows the list."""

    namespace: str = ""


class UnroutableMessages(Model):
    """`unmatchedKeys` are those of the last `routingKeys` that would still reach no queue."""

    namespace: str
    exchange: str
    messages: int
    returned_messages: int
    last_time_ms: int
    routing_keys: list[str]
    unmatched_keys: list[str]
    is_expected: bool


class UnroutableList(Model):
    exchanges: list[UnroutableMessages]
    unanswered: dict[str, str]


class BindingTarget(Model):
    """`destination` is a queue, or with `toExchange` an exchange."""

    destination: str
    routing_key: str = ""
    arguments: MapOf[str, Any] = Field(default_factory=dict)
    to_exchange: bool = False


class Binding(BindingTarget):
    exchange: str


class ExchangeList(Model):
    exchanges: list[Exchange]
    next_page: str


class QueueList(Model):
    queues: list[Queue]
    next_page: str


class BindingList(Model):
    bindings: list[Binding]
    next_page: str


class ExchangeConditions(Model):
    if_unused: bool = False


class QueueConditions(ExchangeConditions):
    if_empty: bool = False


class MessageAddress(Model):
    routing_key: str = ""
    headers: MapOf[str, Any] = Field(default_factory=dict)


class RouteQuestion(MessageAddress):
    exchange: str


class RoutedMessage(MessageAddress):
    """A `ttlMs` of 0 means that the message does not expire."""

    payload: str
    encoding: Literal["text", "base64"] = "text"
    priority: Count = 0
    ttl_ms: Count = 0


class ReachedQueues(Model):
    """`queues` is empty if the message is unroutable."""

    queues: list[str]


class DeletedMessages(Model):
    messages: int


class QueuePolicyKind(Model):
    is_operator: bool = False


class QueuePolicySettings(Model):
    """`pattern` is searched for in names. `definition` has keys such as `max-length`."""

    pattern: str
    definition: MapOf[str, Any]
    apply_to: str = "all"
    priority: int = 0


class NamedQueuePolicy(QueuePolicySettings):
    name: str
    is_operator: bool
    matched_queues: int


class QueueDefaultSettings(Model):
    """A default that is left out is turned off."""

    queue_type: str = ""
    delivery_limit: Count | None = None
    consumer_timeout_ms: Count | None = None


async def _exchanges(call: Call) -> ExchangeList:
    found, page = await call.administration.exchanges.exchanges(call.namespace, call.query.page)
    return ExchangeList(exchanges=[Exchange(**asdict(one)) for one in found], next_page=page)


async def _exchange(call: Call) -> Exchange:
    found = await call.administration.exchanges.exchange(call.namespace, call.path["exchange"])
    return Exchange(**asdict(found))


async def _create_exchange(call: Call) -> None:
    info = ExchangeInfo(call.path["exchange"], **dict(call.body or ExchangeSettings()))
    await call.administration.exchanges.create_exchange(call.namespace, info)


async def _delete_exchange(call: Call) -> None:
    await call.administration.exchanges.delete_exchange(
        call.namespace, call.path["exchange"], if_unused=call.query.if_unused
    )


async def _bindings(call: Call) -> BindingList:
    found, page = await call.administration.exchanges.bindings(call.namespace, call.query.page)
    return BindingList(bindings=[Binding(**asdict(one)) for one in found], next_page=page)


async def _bind(call: Call) -> None:
    info = BindingInfo(call.path["exchange"], **dict(call.body))
    await call.administration.exchanges.bind(call.namespace, info)


async def _unbind(call: Call) -> None:
    info = BindingInfo(call.path["exchange"], **dict(call.body))
    await call.administration.exchanges.unbind(call.namespace, info)


async def _route(call: Call) -> ReachedQueues:
    exchanges, body = call.administration.exchanges, call.body
    return ReachedQueues(
        queues=await exchanges.route(call.namespace, body.exchange, body.routing_key, body.headers)
    )


async def _publish(call: Call) -> ReachedQueues:
    body: RoutedMessage = call.body
    try:
        is_text = body.encoding == "text"
        payload = body.payload.encode() if is_text else b64decode(body.payload, validate=True)
    except ValueError:
        raise InvalidArgument(f"the payload is not valid {body.encoding}") from None
    queues = await call.administration.exchanges.publish(
        call.namespace,
        call.path["exchange"],
        body.routing_key,
        payload,
        body.headers,
        body.priority,
        body.ttl_ms,
    )
    return ReachedQueues(queues=queues)


async def _queues(call: Call) -> QueueList:
    found, page = await call.administration.exchanges.queues(call.namespace, call.query.page)
    return QueueList(queues=[Queue(**asdict(one)) for one in found], next_page=page)


async def _summaries(call: Call) -> QueueSummaries:
    query = call.query
    found = await call.administration.queue_lists.page(
        query.request(), query.tenant, query.namespace
    )
    queues = [QueueSummary(**asdict(one)) for one in found.rows]
    return QueueSummaries(queues=queues, page=PageInfo(**asdict(found.page)))


async def _unroutable(call: Call) -> UnroutableList:
    found = await call.administration.queue_lists.unroutable(call.query.namespace)
    return UnroutableList(**asdict(found))


async def _queue(call: Call) -> QueueCounts:
    found = await call.administration.queue_view.stats(call.namespace, call.path["queue"])
    return QueueCounts(**asdict(found))


async def _create_queue(call: Call) -> None:
    info = QueueInfo(call.path["queue"], **dict(call.body or QueueSettings()))
    await call.administration.exchanges.create_queue(call.namespace, info)


async def _purge(call: Call) -> DeletedMessages:
    count = await call.administration.exchanges.purge(call.namespace, call.path["queue"])
    return DeletedMessages(messages=count)


async def _delete_queue(call: Call) -> DeletedMessages:
    count = await call.administration.exchanges.delete_queue(
        call.namespace, call.path["queue"], **dict(call.query)
    )
    return DeletedMessages(messages=count)


async def _policies(call: Call) -> list[NamedQueuePolicy]:
    found = await call.administration.exchanges.policies(call.namespace, with_matches=True)
    return [NamedQueuePolicy(**asdict(one)) for one in found]


async def _set_policy(call: Call) -> None:
    policy = QueuePolicy(call.path["queuePolicy"], **dict(call.body), **dict(call.query))
    await call.administration.exchanges.set_policy(call.namespace, policy)


async def _delete_policy(call: Call) -> None:
    await call.administration.exchanges.delete_policy(
        call.namespace, call.path["queuePolicy"], is_operator=call.query.is_operator
    )


async def _defaults(call: Call) -> QueueDefaultSettings:
    return QueueDefaultSettings(
        **asdict(await call.administration.exchanges.defaults(call.namespace))
    )


async def _set_defaults(call: Call) -> None:
    await call.administration.exchanges.set_defaults(
        call.namespace, QueueDefaults(**dict(call.body))
    )


ROUTES: Final = (
    Route(
        "GET",
        EXCHANGES,
        "exchanges.list",
        "List the exchanges",
        _exchanges,
        ExchangeList,
        query=TopologyPage,
    ),
    Route(
        "POST",
        EXCHANGES + "/route",
        "exchanges.list",
        "Find the queues that a message would reach",
        _route,
        ReachedQueues,
        RouteQuestion,
        is_audited=False,
    ),
    Route("GET", EXCHANGE, "exchanges.get", "Get an exchange", _exchange, Exchange),
    Route(
        "PUT",
        EXCHANGE,
        "exchanges.declare",
        "Create an exchange, unless an equal one exists",
        _create_exchange,
        body=ExchangeSettings | None,
    ),
    Route(
        "DELETE",
        EXCHANGE,
        "exchanges.delete",
        "Delete an exchange with its bindings",
        _delete_exchange,
        query=ExchangeConditions,
        in_use=HTTPStatus.CONFLICT,
    ),
    Route(
        "GET",
        "/admin/v2/bindings/{tenant}/{namespace}",
        "exchanges.list",
        "List the bindings",
        _bindings,
        BindingList,
        query=TopologyPage,
    ),
    Route("POST", EXCHANGE + "/bind", "exchanges.bind", "Add a binding", _bind, body=BindingTarget),
    Route(
        "POST",
        EXCHANGE + "/unbind",
        "exchanges.bind",
        "Remove a binding",
        _unbind,
        body=BindingTarget,
    ),
    Route(
        "POST",
        EXCHANGE + "/publish",
        PRODUCE,
        "Publish a message, and return the queues that stored it",
        _publish,
        ReachedQueues,
        RoutedMessage,
        is_audited=False,
    ),
    Route(
        "GET", QUEUES, "exchanges.list", "List the queues", _queues, QueueList, query=TopologyPage
    ),
    Route(
        "GET",
        "/admin/v2/queues",
        "queues.list",
        "List the queues of all namespaces with their figures",
        _summaries,
        QueueSummaries,
        query=QueueSearch,
    ),
    Route(
        "GET",
        "/admin/v2/unroutable",
        "queues.list",
        "Count the messages that reached no queue, per exchange",
        _unroutable,
        UnroutableList,
        query=UnroutableQuery,
    ),
    Route("GET", QUEUE, "queues.get", "Get a queue with its counts", _queue, QueueCounts),
    Route(
        "PUT",
        QUEUE,
        "queues.declare",
        "Create a queue, unless an equal one exists",
        _create_queue,
        body=QueueSettings | None,
    ),
    Route(
        "POST",
        QUEUE + "/purge",
        "queues.purge",
        "Delete a queue's waiting messages",
        _purge,
        DeletedMessages,
    ),
    Route(
        "DELETE",
        QUEUE,
        "queues.delete",
        "Delete a queue with its messages and bindings",
        _delete_queue,
        DeletedMessages,
        query=QueueConditions,
        in_use=HTTPStatus.CONFLICT,
    ),
    Route(
        "GET",
        POLICIES,
        "exchanges.list",
        "List the policies of queues and exchanges",
        _policies,
        list[NamedQueuePolicy],
    ),
    Route(
        "PUT",
        POLICY,
        "policies.set",
        "Create or replace a policy of queues and exchanges",
        _set_policy,
        body=QueuePolicySettings,
        query=QueuePolicyKind,
    ),
    Route(
        "DELETE",
        POLICY,
        "policies.set",
        "Delete a policy of queues and exchanges",
        _delete_policy,
        query=QueuePolicyKind,
    ),
    Route(
        "GET",
        DEFAULTS,
        "exchanges.list",
        "Get the defaults of queues",
        _defaults,
        QueueDefaultSettings,
    ),
    Route(
        "PUT",
        DEFAULTS,
        "policies.set",
        "Replace the defaults of queues",
        _set_defaults,
        body=QueueDefaultSettings,
    ),
)
