"""An installation of RabbitMQ, and a client that notes what each of its users can do.

`export.json` and `behaviour.json` come from RabbitMQ 4.2.5. To record them again, run
`tests/interop/rabbitmq_clients/test_moving.py` with `RECORD=1`.
"""

import json
from contextlib import suppress
from pathlib import Path

import pika
from pika.exceptions import ChannelClosedByBroker

from tests.broker.protocols.amqp.conftest import (
    Inbox,
    confirming,
    count,
    drained,
    process_events_until,
)

EXPORT = Path(__file__).with_name("export.json")
BEHAVIOUR = Path(__file__).with_name("behaviour.json")
HOST = "shop"
REPLY_TO = "amq.rabbitmq.reply-to"
USERS = {
    "owner": ("", ".*", ".*", ".*"),
    "keda": ("monitoring", "", "", ""),
    "declarer": ("policymaker", ".*", "", ""),
    "writer": ("", "", ".*", ""),
    "reader": ("management", "", "", ".*"),
    "no-reader": ("", ".*", ".*", ""),
    "no-writer": ("", ".*", "", ".*"),
    "worker": ("", r"^(new|amq\.gen-)", r"^(amq\.default|amq\.gen-.*|failed)$", r"^(?!park).*"),
}
"""The tags and the three patterns. A password is its user's name with `-secret`."""
DEAD_LETTERS = {"x-dead-letter-exchange": "failed"}
ALTERNATE = {"alternate-exchange": "failed"}


def recorded(file: Path):
    return json.loads(file.read_text())


def connect(port: int, user: str) -> pika.BlockingConnection:
    url = f"amqp://{user}:{user}-secret@127.0.0.1:{port}/{HOST}"
    return pika.BlockingConnection(pika.URLParameters(url))


def install(put, port: int) -> None:
    """Set RabbitMQ up. `put` sends a path and a body to its management API."""
    put(f"vhosts/{HOST}", {"default_queue_type": "quorum"})
    put("users/chief", {"password": "chief-secret", "tags": "administrator"})
    for name, (tags, configure, write, read) in USERS.items():
        put(f"users/{name}", {"password": f"{name}-secret", "tags": tags})
        put(f"permissions/{HOST}/{name}", {"configure": configure, "write": write, "read": read})
    for kind, name, pattern, definition in [
        ("policies", "park", r"^(?!parked|short|guarded).*", {"dead-letter-exchange": "failed"}),
        ("operator-policies", "cap", "^short$", {"max-length": 2}),
    ]:
        policy = {"pattern": pattern, "definition": definition, "apply-to": "queues"}
        put(f"{kind}/{HOST}/{name}", policy)
    with connect(port, "owner") as connection:
        channel = connection.channel()
        channel.exchange_declare("failed", "fanout", durable=True)
        channel.exchange_declare("events", "topic", durable=True, arguments=ALTERNATE)
        channel.exchange_declare("spread", "x-consistent-hash", durable=True)
        for name, arguments in [
            ("orders", {}),
            ("parked", {}),
            ("guarded", DEAD_LETTERS),
            ("short", {"x-queue-type": "classic"}),
        ]:
            channel.queue_declare(name, durable=True, arguments=arguments)
        channel.queue_bind("parked", "failed", "")
        channel.queue_bind("orders", "events", "order.*")
        channel.queue_bind("short", "spread", "2")


def _own_queue(channel) -> None:
    name = channel.queue_declare("", exclusive=True).method.queue
    channel.queue_bind(name, "amq.topic", "own")
    channel.basic_get(name)


def _consume(queue: str):
    return lambda x: x.basic_cancel(x.basic_consume(queue, print, auto_ack=True))


def _new_queue(channel) -> None:
    channel.queue_declare("new", exclusive=True, arguments=DEAD_LETTERS)
    channel.queue_delete("new")


def _new_exchange(channel) -> None:
    channel.exchange_declare("new", arguments=ALTERNATE)
    channel.exchange_delete("new")


REQUESTS = {
    "declare a queue": lambda x: x.queue_declare("orders", durable=True),
    "find a queue": lambda x: x.queue_declare("orders", passive=True),
    "find no queue": lambda x: x.queue_declare("none", passive=True),
    "delete a queue": lambda x: x.queue_delete("none"),
    "use a server-named queue": _own_queue,
    "add a dead-letter exchange": _new_queue,
    "repeat a dead-letter exchange": lambda x: x.queue_declare(
        "guarded", durable=True, arguments=DEAD_LETTERS
    ),
    "declare an exchange": lambda x: x.exchange_declare("failed", "fanout", durable=True),
    "find an exchange": lambda x: x.exchange_declare("failed", passive=True),
    "delete an exchange": lambda x: x.exchange_delete("none"),
    "add an alternate exchange": _new_exchange,
    "repeat an alternate exchange": lambda x: x.exchange_declare(
        "events", "topic", durable=True, arguments=ALTERNATE
    ),
    "bind a queue": lambda x: x.queue_bind("orders", "events", "order.*"),
    "unbind a queue": lambda x: x.queue_unbind("orders", "events", "none"),
    "unbind an exchange": lambda x: x.exchange_unbind("failed", "events", "none"),
    "publish to an exchange": lambda x: x.basic_publish("amq.direct", "none", b""),
    "publish to a queue": lambda x: x.basic_publish("", "none", b""),
    "get": lambda x: x.basic_get("orders"),
    "consume": _consume("orders"),
    "consume another queue": _consume("parked"),
    "purge": lambda x: x.queue_purge("orders"),
    "consume replies": _consume(REPLY_TO),
}


def behaviour(port: int) -> dict:
    """Return each user's refused requests with their codes, and where messages end up."""
    return {user: _refusals(port, user) for user in USERS} | {"messages": _messages(port)}


def _refusals(port: int, user: str) -> dict[str, int]:
    refused = {}
    with connect(port, user) as connection:
        for name, request in REQUESTS.items():
            channel = confirming(connection)
            try:
                request(channel)
                channel.close()
            except ChannelClosedByBroker as error:
                refused[name] = error.reply_code
    return refused


def _messages(port: int) -> dict[str, list[str]]:
    with connect(port, "owner") as first, connect(port, "worker") as second:
        owner, worker = confirming(first), confirming(second)
        owner.basic_publish("events", "unknown", b"unroutable")
        for body in (b"a", b"b", b"c"):
            owner.basic_publish("spread", "key", body)
        replies, orders = Inbox(owner, REPLY_TO, auto_ack=True), Inbox(worker, "orders")
        owner.basic_publish(
            "events", "order.new", b"order", pika.BasicProperties(reply_to=REPLY_TO)
        )
        orders.bodies(1)
        method, properties, _ = orders[0]
        worker.basic_publish("", properties.reply_to, b"sorry")
        worker.basic_reject(method.delivery_tag, requeue=False)
        process_events_until(owner, lambda: count(owner, "parked") == 2 == count(owner, "short"))
        found = {name: drained(owner, name) for name in ("parked", "short")}
        found["replies"] = replies.bodies(1)
        with suppress(ChannelClosedByBroker):
            owner.queue_declare("orders", durable=True, arguments={"x-queue-type": "classic"})
            found["another type"] = []
        return {name: [one.decode() for one in bodies] for name, bodies in found.items()}
