"""A handler or function raises `Reject` or `Retry`."""

import asyncio

import pytest

from magnetar import App, ConsumerType, Message, Reject, Retry
from magnetar.dead_letter import REASON
from tests.client.worker.conftest import read_all
from tests.client.worker.jobs import Job, as_kind, drain, send_jobs
from tests.support.waiting import eventually

HOUR_S = 3600


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("kind", ["handler", "function", "exactly once"])
def test_neither_verdict_waits_for_the_backoff(url, client, topic, kind, is_async):
    app, calls = App(), []

    def handle(job: Job, message: Message):
        calls.append(job.number)
        if job.number == 1:
            raise Reject("no such address")
        if job.number == 2 and not message.redelivery_count:
            raise Retry(after=0.01)

    options = {"redelivery_backoff": [HOUR_S], "consumer_type": ConsumerType.Exclusive}
    if kind == "handler":
        declare = app.on(topic, "s", **options)
    else:
        once = kind == "exactly once"
        declare = app.function(topic, "s", output=f"{topic}-out", exactly_once=once, **options)
    declare(as_kind(handle, is_async))
    send_jobs(client, topic, 4)
    drain(app, url, (topic, "s"))

    [dead] = read_all(client, f"{topic}-s-dead")
    assert calls == [0, 1, 2, 2, 3]
    assert (dead.data, dead.properties[REASON]) == (b'{"number":1}', "no such address")


def test_a_verdict_holds_during_a_stop(url, client, topic):
    app, calls = App(), []

    @app.on(topic, "s")
    async def handle(job: Job):
        calls.append(job)
        await app.client.stop_listeners()
        raise Reject("late")

    async def run():
        async with app.running(url):
            await eventually(lambda: calls)

    send_jobs(client, topic, 1)
    with client.subscribe(f"{topic}-s-dead", "look") as dead:
        asyncio.run(run())
        assert dead.receive(30_000).properties[REASON] == "late"
