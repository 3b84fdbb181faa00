"""Sets and describes client quotas."""

import asyncio
from collections import defaultdict
from weakref import WeakKeyDictionary

from broker.protocols.kafka.messages import quotas as messages
from tests.differential.kafka.steps.registry import action

RATES = ("producer_byte_rate", "consumer_byte_rate")
HIGH = 2e9
"""A rate that slows no other run down."""
DEFAULT_USER = [["user", None]]
ODD_ENTITIES = (
    [["user", "other"]],
    [["client-id", "tool"]],
    [["user", "other"], ["client-id", "tool"]],
    [["user", None], ["ip", None]],
    [["odd", None]],
    [],
)
FILTERS = (
    *([["user", match_type, None]] for match_type in (0, 1, 1, 2, 2, 3)),
    [["user", 0, "other"]],
    [["user", 1, "other"]],
    [["user", 2, None], ["user", 2, None]],
    [["user", 1, None], ["client-id", 2, None]],
    [["user", 2, None], ["ip", 2, None]],
    *([[kind, 2, None]] for kind in ("client-id", "ip", "odd", "")),
    [],
    [],
)
_LOCKS: WeakKeyDictionary = WeakKeyDictionary()
"""For each event loop and server. All runs share the default user."""


def _change(chance) -> list:
    """Return a key and a value, which is None to remove the quota."""
    key = chance.usually(chance.choice(RATES), "controller_mutation_rate", "odd")
    return [key, chance.choice((None, 0, -1, HIGH + 0.5, 1e19)) if chance.rarely(0.3) else HIGH]


@action(
    lambda chance: {
        "entity": chance.choice(ODD_ENTITIES) if chance.rarely(0.3) else DEFAULT_USER,
        "changes": [_change(chance) for _ in range(chance.usually(1, 0, 2, 2))],
        "only_check": chance.rarely(),
        "filters": chance.choice(FILTERS),
        "is_strict": chance.rarely(0.3),
        "version": chance.version(messages.AlterClientQuotasRequest),
    },
    0.5,
)
async def try_quotas(
    session,
    changes,
    entity=DEFAULT_USER,
    filters=(),
    only_check=False,
    is_strict=False,
    version=None,
):
    """Change quotas, describe those that match the filters, and remove them again."""
    named = [messages.Entity(kind, name and session.name(name)) for kind, name in entity]

    def altering(values, validates):
        listed = [messages.QuotaChange(key, value or 0, value is None) for key, value in values]
        return messages.AlterClientQuotasRequest([messages.QuotaChanges(named, listed)], validates)

    wanted = [messages.QuotaFilter(*one, name and session.name(name)) for *one, name in filters]
    locks = _LOCKS.setdefault(asyncio.get_running_loop(), defaultdict(asyncio.Lock))
    async with locks[session.server.address]:
        try:
            (result,) = (await session.change(altering(changes, only_check), version)).entries
            request = messages.DescribeClientQuotasRequest(wanted, is_strict)
            response = await session.call(request, version)
        finally:
            await session.ask(altering({key: None for key, _ in changes}.items(), False))
            await session.barrier()
    return {"altered": session.seen(result, "entity"), "described": session.seen(response)}
