"""Routes for health checks. One that fails has the status 503."""

from http import HTTPStatus
from typing import Final

from broker.access.rules import Resource
from broker.api.requests import Principal
from broker.cluster.links.link_pb2 import Outcome
from broker.features.queues.routing.message import Message, properties_of
from broker.features.queues.routing.table import encode_table
from broker.features.queues.routing.values import Queue
from broker.protocols.http.rabbitmq.cluster import listeners_of
from broker.protocols.http.rabbitmq.messages import take
from broker.protocols.http.rabbitmq.queues import on_queue
from broker.protocols.http.rabbitmq.route import Json, ManagementCall, ManagementRoute, Path, Reply
from broker.service.administration import operations as ops
from magnetar.errors import ConnectionFailed, MagnetarError, OperationTimeout

TEST_QUEUE: Final = Queue("aliveness-test", arguments=encode_table({"x-expires": 600_000}))
"""It is durable, so that the test passes through the bookies."""


def _result(problem: str, **more: object) -> Reply:
    if problem:
        failure = {"status": "failed", "reason": problem, **more}
        return Reply(HTTPStatus.SERVICE_UNAVAILABLE, failure)
    return Reply(HTTPStatus.OK, {"status": "ok"})


async def _serving_problem(call: ManagementCall) -> str:
    if not call.broker.serving:
        return "this broker is not serving"
    return await call.health.metadata_problem()


async def _in_service(call: ManagementCall) -> Reply:
    return _result(await _serving_problem(call))


async def _alarms(call: ManagementCall) -> Reply:
    problem = await _serving_problem(call) or await call.health.storage_problem()
    return _result(problem, alarms=[{"node": call.broker.settings.broker_id, "resource": "disk"}])


async def _virtual_hosts(call: ManagementCall) -> Reply:
    try:
        await call.from_topologies(lambda _namespace, _topology: [])
    except MagnetarError as error:
        return _result(str(error))
    return await _in_service(call)


def _own_listeners(call: ManagementCall) -> list[Json]:
    own = (x for x in call.broker.directory.all() if x.broker_id == call.broker.settings.broker_id)
    return [one for broker in own for one in listeners_of(broker)]


async def _port_listener(call: ManagementCall) -> Reply:
    ports, wanted = [one["port"] for one in _own_listeners(call)], call.path["port"]
    if wanted in map(str, ports):
        return Reply(HTTPStatus.OK, {"status": "ok", "port": int(wanted)})
    missing = int(wanted) if wanted.isdecimal() and len(wanted) <= len("65535") else wanted
    return _result("No active listener", missing=missing, ports=ports)


async def _protocol_listener(call: ManagementCall) -> Reply:
    protocols = sorted(one["protocol"] for one in _own_listeners(call))
    wanted = call.path["protocols"].lower().split(",")
    if missing := [one for one in wanted if one.replace("amqp091", "amqp") not in protocols]:
        return _result("No active listener", missing=missing, protocols=protocols)
    return Reply(HTTPStatus.OK, {"status": "ok", "protocols": protocols})


async def _aliveness(call: ManagementCall) -> Reply:
    """Publish a message, and get one. Concurrent tests may get each other's."""
    requests, name = call.broker.exchanges, TEST_QUEUE.name
    try:
        if (await call.topology()).active(name) is None:
            await requests.declare_queue(call.principal, call.namespace, TEST_QUEUE)
        message = Message("", name, properties_of({}), b"test_message")
        await requests.publish(call.principal, call.namespace, message)
        found = await take(call, name, 1, Outcome.ACKNOWLEDGE)
    except (ConnectionFailed, OperationTimeout) as error:
        return _result(str(error))
    return _result("" if found else f"the message did not come back from the queue {name}")


def _on_test_queue(path: Path, principal: Principal) -> Resource:
    return on_queue({**path, "queue": TEST_QUEUE.name}, principal)


ROUTES: Final = (
    ManagementRoute("GET", "health/checks/alarms", ops.ANY_ROLE, _alarms),
    ManagementRoute("GET", "health/checks/local-alarms", ops.ANY_ROLE, _alarms),
    ManagementRoute("GET", "health/checks/is-in-service", ops.ANY_ROLE, _in_service),
    ManagementRoute("GET", "health/checks/ready-to-serve-clients", ops.ANY_ROLE, _in_service),
    # A broker stores no copies, so stopping it endangers no quorum.
    ManagementRoute("GET", "health/checks/node-is-quorum-critical", ops.ANY_ROLE, _in_service),
    ManagementRoute("GET", "health/checks/virtual-hosts", ops.ANY_ROLE, _virtual_hosts),
    ManagementRoute("GET", "health/checks/port-listener/{port}", ops.ANY_ROLE, _port_listener),
    ManagementRoute(
        "GET", "health/checks/protocol-listener/{protocols}", ops.ANY_ROLE, _protocol_listener
    ),
    ManagementRoute("GET", "aliveness-test/{vhost}", ops.CONSUMING, _aliveness, _on_test_queue),
)
