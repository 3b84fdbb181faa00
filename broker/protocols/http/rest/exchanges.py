"""Routes for exchanges, queues and bindings. Pulsar has no equivalent."""

from base64 import b64decode
from dataclasses import asdict
from http import HTTPStatus
from typing import Any, Final, Literal

from pydantic import Field

from broker.protocols.http.rest.models import Count, MapOf, Model
from broker.protocols.http.rest.paging import ScopedQuery
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration import operations as ops
from magnetar.admin.exchange_values import (
    BindingInfo,
    ExchangeInfo,
    QueueConsumer,
    QueueDefaults,
    QueueInfo,
    QueuePolicy,
    UnroutableList,
)
from magnetar.admin.pages import PageInfo
from magnetar.errors import InvalidArgument

ROUTES: Final = RouteTable()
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


@ROUTES.add("GET", EXCHANGES, ops.Exchanges.exchanges, query=TopologyPage)
async def _exchanges(call: Call) -> ExchangeList:
    """List the exchanges."""
    found, page = await call.administration.exchanges.exchanges(call.namespace, call.query.page)
    return ExchangeList(exchanges=[Exchange(**asdict(one)) for one in found], next_page=page)


@ROUTES.add("GET", EXCHANGE, ops.Exchanges.exchange)
async def _exchange(call: Call) -> Exchange:
    """Get an exchange."""
    found = await call.administration.exchanges.exchange(call.namespace, call.path["exchange"])
    return Exchange(**asdict(found))


@ROUTES.add("PUT", EXCHANGE, ops.Exchanges.create_exchange, body=ExchangeSettings | None)
async def _create_exchange(call: Call) -> None:
    """Create an exchange, unless an equal one exists."""
    info = ExchangeInfo(call.path["exchange"], **dict(call.body or ExchangeSettings()))
    await call.administration.exchanges.create_exchange(call.namespace, info)


@ROUTES.add(
    "DELETE",
    EXCHANGE,
    ops.Exchanges.delete_exchange,
    query=ExchangeConditions,
    in_use=HTTPStatus.CONFLICT,
)
async def _delete_exchange(call: Call) -> None:
    """Delete an exchange with its bindings."""
    await call.administration.exchanges.delete_exchange(
        call.namespace, call.path["exchange"], if_unused=call.query.if_unused
    )


@ROUTES.add(
    "GET", "/admin/v2/bindings/{tenant}/{namespace}", ops.Exchanges.bindings, query=TopologyPage
)
async def _bindings(call: Call) -> BindingList:
    """List the bindings."""
    found, page = await call.administration.exchanges.bindings(call.namespace, call.query.page)
    return BindingList(bindings=[Binding(**asdict(one)) for one in found], next_page=page)


@ROUTES.add("POST", EXCHANGE + "/bind", ops.Exchanges.bind, body=BindingTarget)
async def _bind(call: Call) -> None:
    """Add a binding."""
    info = BindingInfo(call.path["exchange"], **dict(call.body))
    await call.administration.exchanges.bind(call.namespace, info)


@ROUTES.add("POST", EXCHANGE + "/unbind", ops.Exchanges.unbind, body=BindingTarget)
async def _unbind(call: Call) -> None:
    """Remove a binding."""
    info = BindingInfo(call.path["exchange"], **dict(call.body))
    await call.administration.exchanges.unbind(call.namespace, info)


@ROUTES.add("POST", EXCHANGES + "/route", ops.Exchanges.route, body=RouteQuestion)
async def _route(call: Call) -> ReachedQueues:
    """Find the queues that a message would reach."""
    exchanges, body = call.administration.exchanges, call.body
    return ReachedQueues(
        queues=await exchanges.route(call.namespace, body.exchange, body.routing_key, body.headers)
    )


@ROUTES.add("POST", EXCHANGE + "/publish", ops.Exchanges.publish, body=RoutedMessage)
async def _publish(call: Call) -> ReachedQueues:
    """Publish a message, and return the queues that stored it."""
    body: RoutedMessage = call.body
    try:
        is_text = body.encoding == "text"
        payload = body.payload.encode() if is_text else b64decode(body.payload, validate=True)
    except ValueError:
        raise InvalidArgument(f"the payload is not valid {body.encoding}") from None
    queues = await call.administration.exchanges.publish(
        namespace=call.namespace,
        exchange=call.path["exchange"],
        key=body.routing_key,
        payload=payload,
        headers=body.headers,
        priority=body.priority,
        ttl_ms=body.ttl_ms,
    )
    return ReachedQueues(queues=queues)


@ROUTES.add("GET", QUEUES, ops.Exchanges.queues, query=TopologyPage)
async def _queues(call: Call) -> QueueList:
    """List the queues."""
    found, page = await call.administration.exchanges.queues(call.namespace, call.query.page)
    return QueueList(queues=[Queue(**asdict(one)) for one in found], next_page=page)


@ROUTES.add("GET", "/admin/v2/queues", ops.QueueLists.page, query=QueueSearch)
async def _summaries(call: Call) -> QueueSummaries:
    """List the queues of all namespaces with their figures."""
    query = call.query
    found = await call.administration.queue_lists.page(
        query.request(), query.tenant, query.namespace
    )
    queues = [QueueSummary(**asdict(one)) for one in found.rows]
    return QueueSummaries.model_validate({"queues": queues, "page": asdict(found.page)})


@ROUTES.add("GET", "/admin/v2/unroutable", ops.QueueLists.unroutable, query=UnroutableQuery)
async def _unroutable(call: Call) -> UnroutableList:
    """Count the messages that reached no queue, per exchange."""
    return await call.administration.queue_lists.unroutable(call.query.namespace)


@ROUTES.add("GET", QUEUE, ops.QueueView.stats)
async def _queue(call: Call) -> QueueCounts:
    """Get a queue with its counts."""
    found = await call.administration.queue_view.stats(call.namespace, call.path["queue"])
    return QueueCounts(**asdict(found))


@ROUTES.add("PUT", QUEUE, ops.Exchanges.create_queue, body=QueueSettings | None)
async def _create_queue(call: Call) -> None:
    """Create a queue, unless an equal one exists."""
    info = QueueInfo(call.path["queue"], **dict(call.body or QueueSettings()))
    await call.administration.exchanges.create_queue(call.namespace, info)


@ROUTES.add("POST", QUEUE + "/purge", ops.Exchanges.purge)
async def _purge(call: Call) -> DeletedMessages:
    """Delete a queue's waiting messages."""
    count = await call.administration.exchanges.purge(call.namespace, call.path["queue"])
    return DeletedMessages(messages=count)


@ROUTES.add(
    "DELETE", QUEUE, ops.Exchanges.delete_queue, query=QueueConditions, in_use=HTTPStatus.CONFLICT
)
async def _delete_queue(call: Call) -> DeletedMessages:
    """Delete a queue with its messages and bindings."""
    count = await call.administration.exchanges.delete_queue(
        call.namespace, call.path["queue"], **dict(call.query)
    )
    return DeletedMessages(messages=count)


@ROUTES.add("GET", POLICIES, ops.Exchanges.policies)
async def _policies(call: Call) -> list[NamedQueuePolicy]:
    """List the policies of queues and exchanges."""
    found = await call.administration.exchanges.policies(call.namespace, with_matches=True)
    return [NamedQueuePolicy(**asdict(one)) for one in found]


@ROUTES.add(
    "PUT", POLICY, ops.Exchanges.set_policy, body=QueuePolicySettings, query=QueuePolicyKind
)
async def _set_policy(call: Call) -> None:
    """Create or replace a policy of queues and exchanges."""
    policy = QueuePolicy(call.path["queuePolicy"], **dict(call.body), **dict(call.query))
    await call.administration.exchanges.set_policy(call.namespace, policy)


@ROUTES.add("DELETE", POLICY, ops.Exchanges.delete_policy, query=QueuePolicyKind)
async def _delete_policy(call: Call) -> None:
    """Delete a policy of queues and exchanges."""
    await call.administration.exchanges.delete_policy(
        call.namespace, call.path["queuePolicy"], is_operator=call.query.is_operator
    )


@ROUTES.add("GET", DEFAULTS, ops.Exchanges.defaults)
async def _defaults(call: Call) -> QueueDefaultSettings:
    """Get the defaults of queues."""
    return QueueDefaultSettings(
        **asdict(await call.administration.exchanges.defaults(call.namespace))
    )


@ROUTES.add("PUT", DEFAULTS, ops.Exchanges.set_defaults, body=QueueDefaultSettings)
async def _set_defaults(call: Call) -> None:
    """Replace the defaults of queues."""
    await call.administration.exchanges.set_defaults(
        call.namespace, QueueDefaults(**dict(call.body))
    )
