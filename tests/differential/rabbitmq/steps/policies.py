"""Sets and deletes policies through the management API."""

from tests.differential.rabbitmq.steps.queues import some_rules
from tests.differential.rabbitmq.steps.registry import QUEUES, action

NAMES = ("p0", "p1", "p2")
"""The index is also the priority, because RabbitMQ chooses any one among equals."""
OF_OPERATORS = ("message-ttl", "expires", "max-length", "max-length-bytes", "delivery-limit")
ODD_RULES = ({"unknown": 1}, {"max-length": -1}, {"overflow": "other"}, {"message-ttl": "5"}, {})


def _policy(chance):
    queue, is_operator = chance.choice(QUEUES), chance.rarely(0.25)
    rules, kind = some_rules(chance, queue, 0.4), chance.choice(("all", "queues"))
    if is_operator:
        rules, kind = {name: rules[name] for name in OF_OPERATORS if name in rules}, "queues"
    chosen = {
        "name": chance.choice(NAMES),
        "pattern": chance.usually(
            f"^{queue}$", queue[1], "(", *["^q"] * (chance.has_loops and not chance.rejects)
        ),
        "definition": chance.usually(rules, *ODD_RULES),
        "kind": chance.usually(kind, "classic_queues", "quorum_queues"),
    }
    if not is_operator and chance.rarely():
        chosen |= {"pattern": "e0", "kind": "exchanges", "definition": {"alternate-exchange": "e1"}}
    return chosen | {"is_operator": is_operator}


def _path(session, name, is_operator):
    return f"{'operator-' * is_operator}policies/{session.host}/{name}"


@action(_policy, 3)
async def set_policy(session, name, pattern, definition, kind="queues", is_operator=False):
    body = {"pattern": pattern, "definition": definition, "apply-to": kind}
    path = _path(session, name, is_operator)
    return await session.request("PUT", path, body | {"priority": NAMES.index(name)})


@action(lambda chance: {"name": chance.choice(NAMES), "is_operator": chance.rarely(0.25)})
async def delete_policy(session, name, is_operator=False):
    return await session.request("DELETE", _path(session, name, is_operator))
