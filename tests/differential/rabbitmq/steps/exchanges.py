"""Declares, binds and deletes exchanges."""

from broker.features.queues.routing.table import encode_table
from broker.protocols.amqp.methods import Method
from tests.differential.rabbitmq.steps.registry import EXCHANGES, action

PATTERNS = ("a", "a.b", "", "#", "a.*", "*.a.#", "#.c", "q1")


def some_exchange(chance, exchange=None):
    chosen = {
        "exchange": exchange
        or chance.usually(chance.choice(EXCHANGES), "amq.topic", "amq.new", ""),
        "kind": chance.choice(("direct", "fanout", "topic", "headers")),
    }
    if chance.rarely(0.2):
        chosen["arguments"] = {"alternate-exchange": chance.exchange()}
    if chance.rarely():
        chosen[chance.choice(("auto_delete", "internal"))] = True
    return chosen


@action(some_exchange)
async def declare_exchange(
    session, exchange, kind, arguments=None, auto_delete=False, internal=False
):
    peer, flags = await session.peer("admin"), (False, True, auto_delete, internal, False)
    table = encode_table(arguments or {})
    return await peer.call(Method.EXCHANGE_DECLARE, 0, exchange, kind, *flags, table)


@action(lambda chance: {"exchange": chance.exchange(), "if_unused": chance.rarely(0.5)}, 0.4)
async def delete_exchange(session, exchange, if_unused):
    peer = await session.peer("admin")
    return await peer.call(Method.EXCHANGE_DELETE, 0, exchange, if_unused, False)


def some_binding(chance):
    chosen = {"source": chance.usually(chance.exchange(), ""), "key": chance.choice(PATTERNS)}
    chosen |= {"exchange": chance.exchange()} if chance.rarely(0.2) else {"queue": chance.queue()}
    if chance.rarely(0.3):
        match = chance.choice(("all", "any", "all-with-x", "any-with-x"))
        wanted = chance.sample((("h", 1), ("g", "v"), ("x-own", 1), ("f", None)), 2)
        chosen["arguments"] = {"x-match": "other" if chance.rarely(0.02) else match, **dict(wanted)}
    return chosen


@action(some_binding, 4)
async def bind(session, source, key, queue=None, exchange=None, arguments=None):
    method = Method.QUEUE_BIND if queue else Method.EXCHANGE_BIND
    fields = 0, queue or exchange, source, key, False, encode_table(arguments or {})
    return await (await session.peer("admin")).call(method, *fields)


@action(some_binding)
async def unbind(session, source, key, queue=None, exchange=None, arguments=None):
    peer, table = await session.peer("admin"), encode_table(arguments or {})
    if queue:
        return await peer.call(Method.QUEUE_UNBIND, 0, queue, source, key, table)
    return await peer.call(Method.EXCHANGE_UNBIND, 0, exchange, source, key, False, table)
