"""The calls that a planned failover needs, and what follows when it is interrupted."""

import asyncio
import re
from functools import partial

import pytest
from typer.testing import CliRunner

from broker.service.administration.sites import failover_statistics
from broker.service.administration.sites.failover import Failover
from magnetar.cli.admin import clusters, failover_steps
from magnetar.errors import ConnectionFailed, OperationTimeout, ResourceInUse
from tests.broker.peers.calls import PeerCalls
from tests.broker.peers.failing_over import NAMESPACE, fail_over, replicate
from tests.broker.peers.sites import sites
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended
MAX_STEPS = 40


async def run(site, *words: str):
    arguments = [*words, "--url", site.url]
    return await asyncio.to_thread(CliRunner().invoke, clusters.app, arguments)


def named_command(result, purpose: str) -> list[str]:
    found = re.search(rf"to {purpose} .*, run: magnetar admin clusters (.*)", result.stderr)
    assert found, result.stderr
    return found[1].split()


async def is_only_active(site, other) -> bool:
    reasons = [await one.node.broker.standby("t") for one in (site, other)]
    return not reasons[0] and bool(reasons[1])


async def create_topics(site, count: int) -> None:
    for number in range(count):
        await site.admin.topics.create(f"t{number}")
        await site.admin.policies.set({"retention_minutes": 120}, topic=f"t{number}")


@pytest.mark.parametrize("asked", [0, 1])
async def test_the_calls_of_a_step_do_not_grow_with_the_topics(monkeypatch, asked):
    calls = PeerCalls(monkeypatch)
    counts = []

    async def waiting() -> str:
        calls.made.clear()
        status = await both[asked].admin.clusters.failover(NAMESPACE, "west")
        assert not {"TopicStats", "ShareSettings"} & {one.method for one in calls.made}
        counts.append(sum(bool(getattr(one.request, "namespace", "")) for one in calls.made))
        return status.waiting

    async with sites("east", "west") as both:
        await create_topics(both[0], count=30)
        await replicate(both[0])
        await eventually(lambda: both[1].admin.policies.get(namespace=NAMESPACE))
        await eventually(waiting, "")

    assert 1 <= max(counts) <= 8


async def test_statistics_come_in_pages_and_follow_the_policies_of_the_asking_site(monkeypatch):
    monkeypatch.setattr(failover_statistics, "MAX_CONCURRENT_TOPICS", 2)
    monkeypatch.setattr(failover_statistics, "PAGE_BYTES", 1)
    respond = failover_statistics.FailoverStatistics.respond
    is_outdated = False

    async def respond_with_policies(statistics, request, reply):
        if is_outdated:
            request.clusters.append("a cluster that the policies do not list")
        await respond(statistics, request, reply)

    monkeypatch.setattr(failover_statistics.FailoverStatistics, "respond", respond_with_policies)
    async with sites("east", "west") as (east, west):
        await create_topics(east, count=5)
        for number in range(5):
            await east.admin.subscriptions.create(f"t{number}", "local")
        await replicate(east, replicate_subscriptions=False)
        await fail_over(east, "west")

        for is_outdated in (False, True):
            status = await west.admin.clusters.failover(NAMESPACE, "west")
            assert status.incomplete_subscriptions == 5, is_outdated


@pytest.mark.parametrize("purpose", ["finish", "undo"])
@pytest.mark.parametrize("at_target", [False, True])
async def test_the_named_command_ends_a_failover_that_was_interrupted_at_any_step(
    monkeypatch, purpose, at_target
):
    monkeypatch.setattr(failover_steps, "STEP_S", 0.01)
    left = -1

    def interrupt(name: str):
        work = getattr(Failover, name)

        async def interrupted(*arguments, **options):
            nonlocal left
            left -= 1
            if left == 0:
                raise ResourceInUse("interrupted")
            return await work(*arguments, **options)

        monkeypatch.setattr(Failover, name, interrupted)

    for name in ("_share", "_statistics", "_set"):
        interrupt(name)
    reports = set()
    async with sites("east", "west") as (source, target):
        await source.admin.topics.create("t")
        await replicate(source)
        await fail_over(source, "east")
        for step in range(1, MAX_STEPS):
            await eventually(partial(is_only_active, source, target))
            asked = target if at_target else source
            left = step
            result = await run(asked, "failover", NAMESPACE, "--to", target.name)
            left = -1
            if result.exit_code == 0:
                break
            assert isinstance(result.exception, ResourceInUse)
            policies = await asked.admin.policies.get(namespace=NAMESPACE)
            is_pending = "failover_pending" in policies
            assert ("producers are stopped: " in result.stderr) == is_pending
            has_set = policies["active_cluster"] == target.name
            reports.add((has_set, is_pending))
            if not has_set:
                assert f"producers are not stopped: {source.name} is active" in result.stderr
            elif purpose == "undo" and is_pending:
                assert (await run(asked, *named_command(result, "undo"))).exit_code == 0
            else:
                other = source if at_target else target
                again = other if step % 2 else asked
                assert (await run(again, *named_command(result, "finish"))).exit_code == 0
                source, target = target, source
    assert {(False, False), (True, True)} <= reports


async def test_the_command_waits_for_a_peer_that_fails_while_producers_are_stopped(monkeypatch):
    calls = PeerCalls(monkeypatch)
    failures = []
    most_failures = 1_000_000

    async def fail_while_pending(call):
        is_pending = "failover_pending" in await east.admin.policies.get(namespace=NAMESPACE)
        if is_pending and getattr(call.request, "namespace", "") and len(failures) < most_failures:
            failures.append(call)
            raise ConnectionFailed("the link is down")

    def press_ctrl_c(steps, waiting):
        raise KeyboardInterrupt

    async with sites("east", "west") as (east, west):
        await east.admin.topics.create("t")
        await replicate(east, active_cluster="west", failover_pending=True)
        calls.before = fail_while_pending
        command = ("failover", NAMESPACE, "--to", "west")

        late = await run(east, *command, "--wait-s", "0")
        with monkeypatch.context() as patched:
            patched.setattr(failover_steps.FailoverSteps, "_show", press_ctrl_c)
            interrupted = await run(east, *command)
        most_failures = len(failures) + 2
        finished = await run(east, *command)

        assert isinstance(late.exception, OperationTimeout)
        assert interrupted.exit_code == 130
        for result in (late, interrupted):
            assert "producers are stopped: " in result.stderr
            assert named_command(result, "finish") == [*command]
            assert named_command(result, "undo") == [*command[:3], "east", "--force"]
        assert finished.exit_code == 0
        await eventually(partial(is_only_active, west, east))
