"""Publishes single messages, bursts and transactions."""

from broker.features.queues.routing.message import (
    BasicProperty,
    Message,
    join_properties,
    properties_of,
)
from broker.features.queues.routing.table import encode_table
from broker.protocols.amqp.methods import Method
from tests.differential.rabbitmq.steps.registry import action

HEADERS = (("h", 1), ("h", 2), ("g", "v"), ("x-own", 1), ("f", True), ("t", {"n": [1, "two"]}))
ODD_PROPERTIES = ({"expiration": "soon"}, {"expiration": "-1"}, {"user_id": "other"})


def message_of(exchange, key, body, headers=None, size=0, **properties):
    fields = {BasicProperty.DELIVERY_MODE: b"\2"}
    for name, one in properties.items():
        fields[BasicProperty[name.upper()]] = one.encode() if isinstance(one, str) else bytes([one])
    if headers:
        fields[BasicProperty.HEADERS] = encode_table(headers)
    content = body.encode().ljust(size, b"\0")
    unchecked = properties_of({})._replace(encoded=join_properties(fields))
    return Message(exchange, key, unchecked, content)


async def publisher(session):
    """Return the client that publishes with confirms."""
    if not (peer := await session.peer("publisher")).confirms:
        await peer.call(Method.CONFIRM_SELECT, False)
        peer.confirms = True
    return peer


def _properties(chance):
    chosen = {}
    if chance.rarely(0.4):
        chosen["headers"] = dict(chance.sample(HEADERS, 2))
    if chance.rarely(0.3):
        chosen["priority"] = chance.choice((0, 1, 3, 4))
    if chance.rarely(0.25):
        chosen["expiration"] = str(chance.time_ms())
    if chance.rarely():
        chosen |= {"delivery_mode": 1, "content_type": "text/plain", "message_id": "id"}
    return chosen


def _burst(chance):
    bodies = chance.bodies(chance.choice((1, 1, 2, 3, 5, 8)))
    return {"key": chance.queue(), "bodies": bodies, "mandatory": chance.rarely(0.3)}


@action(lambda chance: _burst(chance) | _properties(chance), 5)
async def publish(session, key, bodies, exchange="", mandatory=False, **properties):
    peer = await publisher(session)
    for body in bodies:
        await peer.publish(message_of(exchange, key, body, **properties), is_mandatory=mandatory)


def _routed(chance):
    chosen = {"exchange": chance.exchange(), "key": chance.key(), "bodies": chance.bodies(1)}
    chosen |= _properties(chance) | {"mandatory": chance.rarely(0.6)}
    if chance.rarely():
        chosen["headers"] = {chance.choice(("CC", "BCC")): chance.usually([chance.key()], "text")}
    return chosen | chance.usually({}, *ODD_PROPERTIES)


@action(_routed, 2)
async def publish_to_exchange(session, **arguments):
    await publish(session, **arguments)


@action(lambda chance: _burst(chance) | {"commits": chance.rarely(0.8)}, 0.5)
async def publish_in_transaction(session, key, bodies, mandatory, commits):
    peer = await session.peer("transactor")
    await peer.call(Method.TX_SELECT)
    for body in bodies:
        await peer.publish(message_of("", key, body), is_mandatory=mandatory)
    return await peer.call(Method.TX_COMMIT if commits else Method.TX_ROLLBACK)
