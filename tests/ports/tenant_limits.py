"""Checks of the limits of a whole tenant, and of the register of connections."""

import time
from concurrent.futures import wait
from functools import partial

from tests.ports.case import GROUP, TOPIC, USER, Case, refusal_of
from tests.ports.drivers import WAIT_S, Amqp
from tests.ports.limits import (
    PAYLOAD,
    PER_S,
    SIZE_BYTES,
    creates_nothing_until,
    limit,
    publishes_slowly,
    refuses_until,
)
from tests.ports.rules import OF_TENANT

BURST_S = 3
"""One second's burst, and the two seconds in which brokers divide a rate."""
RETRYING_S = 2
"""How long a client that retries by itself is watched. A busy machine can only hide a defect."""


def tenant_limit(name: str):
    return limit(OF_TENANT + name, name=f"a tenant's `{name}`")


def publish_rate(case: Case, **limits: int) -> None:
    case.limit_tenant(**limits)
    publishes_slowly(case, BURST_S)


def dispatch_rate(case: Case, **limits: int) -> None:
    case.delivers(poll := case.client().consume(TOPIC, GROUP))
    case.limit_tenant(**limits)
    payloads, found = {b"%d" % number + PAYLOAD for number in range(30)}, set()
    started_s = time.monotonic()
    case.feed(*payloads)

    def has_more_than_a_burst() -> bool:
        found.update(poll())
        assert len(found) <= PER_S * (time.monotonic() - started_s + BURST_S) + 1
        return len(found) > 2 * PER_S

    case.until(has_more_than_a_burst, "messages arrive")
    case.limit_tenant(**dict.fromkeys(limits))
    case.until(lambda: found.update(poll()) or found >= payloads, "the other messages arrive")


for _rate, _check in (("publish_rate", publish_rate), ("dispatch_rate", dispatch_rate)):
    for _name, _amount in ((f"{_rate}_messages", PER_S), (f"{_rate}_bytes", PER_S * SIZE_BYTES)):
        tenant_limit(_name)(partial(_check, **{_name: _amount}))


@tenant_limit("max_storage_bytes")
def storage(case: Case) -> None:
    case.feed(PAYLOAD, PAYLOAD)
    case.limit_tenant(max_storage_bytes=SIZE_BYTES)
    refuses_until(case, case.publishes, partial(case.limit_tenant, max_storage_bytes=None))


@tenant_limit("max_topics")
def topics(case: Case) -> None:
    case.limit_tenant(max_topics=1)
    creates_nothing_until(case, partial(case.limit_tenant, max_topics=None))


@tenant_limit("max_connections")
def connections(case: Case) -> None:
    for broker in range(len(case.cluster.nodes)):
        holder = Amqp(case.cluster, case.namespace, case.login, broker)
        case.stack.callback(holder.close)
        holder.declare(f"queue{broker}")
    case.limit_tenant(max_connections=1)
    stored = case.stats().messages
    attempt = case.in_background(partial(refusal_of, case.publishes))
    try:
        wait([attempt], RETRYING_S)
        assert case.stats().messages == stored
    finally:
        case.limit_tenant(max_connections=None)
    attempt.result(WAIT_S)
    case.soon_allowed(case.publishes)


def listed(case: Case, use: str) -> set[str]:
    """Return the ids of the user's connections that have `TOPIC` in the field `use`."""
    page = case.admin.connections.list(tenant=case.tenant, user=USER)
    found = [one for one in page.connections if case.full() in getattr(one, use)]
    assert {(one.user, one.protocol) for one in found} <= {(f"tenant:{case.login.name}", case.port)}
    return {one.id for one in found}


@limit(name="a connection is listed with its user, and can be closed")
def register(case: Case) -> None:
    case.until(lambda: not listed(case, "publishes_to"), "the earlier connection is gone")
    publish = partial(case.client().publish, TOPIC, b"x")
    deliver = partial(case.delivers, case.client().consume(TOPIC, GROUP))
    for use, action in (("publishes_to", publish), ("consumes_from", deliver)):
        action()
        ids = listed(case, use)
        assert ids, f"no connection has the topic in {use}"
        for one in ids:
            case.admin.connections.close(one, tenant=case.tenant)

        def has_ended(use=use, action=action, ids=ids) -> bool:
            """The client either notices, or goes on with a new connection."""
            noticed, now = refusal_of(action), listed(case, use)
            return not now & ids and bool(noticed or now)

        case.until(has_ended, "the connection ends")
