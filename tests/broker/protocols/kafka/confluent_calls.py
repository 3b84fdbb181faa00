"""Calls of confluent-kafka's admin client and consumer."""

import asyncio

from confluent_kafka import admin as kafka

from tests.broker.protocols.kafka.secured import SALES, password
from tests.support.waiting import eventually_blocking

WAIT_S = 60


def config(node, role: str, **more) -> dict:
    return {
        "bootstrap.servers": str(node.kafka_address),
        "log_level": 0,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": f"{SALES}/{role}",
        "sasl.password": password(role),
    } | {name.replace("_", "."): value for name, value in more.items()}


def acl(role, operation, kind, name, pattern="LITERAL", permission="ALLOW") -> kafka.AclBinding:
    return kafka.AclBinding(kind, name, pattern, f"User:{role}", "*", operation, permission)


async def call(node, role: str, method: str, *arguments):
    """Return the result of an admin call, or the list of its results."""

    def work():
        admin = kafka.AdminClient(config(node, role))
        found = getattr(admin, method)(*arguments)
        return (
            [x.result(30) for x in found.values()] if isinstance(found, dict) else found.result(30)
        )

    return await asyncio.to_thread(work)


def consume(count: int, *consumers) -> list:
    found = []
    eventually_blocking(
        lambda: [found.extend(one.consume(100, 0.02)) for one in consumers] and len(found) >= count,
        timeout_s=WAIT_S,
        pause_s=0,
    )
    assert not any(one.error() for one in found)
    return found
