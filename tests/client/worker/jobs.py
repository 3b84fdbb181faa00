"""A job, and a run of an app until its backlog is empty."""

import asyncio
from dataclasses import dataclass
from functools import wraps

from magnetar.schema import JsonSchema
from magnetar.testing import wait_until_drained


@dataclass
class Job:
    number: int


def drain(app, url, *subscriptions, **options):
    async def run():
        async with app.running(url, **options) as client:
            for topic, subscription in subscriptions:
                await wait_until_drained(client, topic, subscription)

    asyncio.run(run())


def send_jobs(client, topic, count, keys=1):
    """Publish the jobs from 0. The key of each is its number modulo `keys`."""
    with client.create_producer(topic, schema=JsonSchema(Job)) as producer:
        for number in range(count):
            producer.send_async(Job(number), partition_key=str(number % keys))


def listener_of(app):
    [(_, listener)] = app._listeners
    return listener


def as_kind(handler, is_async):
    """Return a plain handler as it is, or as an `async def` with the same annotations."""

    @wraps(handler)
    async def in_loop(*arguments):
        return handler(*arguments)

    return in_loop if is_async else handler
