"""RocketMQ's Python and Java clients, while the owner of their topic is killed."""

import asyncio
import time
from contextlib import ExitStack
from itertools import count, groupby

import pytest

from magnetar.sync import Client
from server.local.process_cluster import ProcessCluster
from tests.broker.access.conftest import made
from tests.broker.access.guarded import KEY, access, prepare
from tests.broker.access.guarded import client as sdk_client
from tests.certificates import Authority
from tests.interop.rocketmq_clients.programs import WAIT_S, Program

__all__ = ["made"]

SETTINGS = ("max_attempts=3", "retry_delay_s=1", "check_after_s=1")
GROUP_POLICIES = {
    "rocketmq_group_order": "free-*:none,strict-*:fifo",
    "rocketmq_group_start": "late:latest",
}

pytestmark = pytest.mark.parametrize("language", ["python", "java"])
_topics = count()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    options = [f"--set=rocketmq.{one}" for one in SETTINGS]
    options.append("--set=internal.rocketmq.check_interval_s=0.2")
    folder = tmp_path_factory.mktemp("cluster")
    with ProcessCluster(folder, rocketmq=True, broker_options=options) as one:
        with Client(one.service_url) as sdk:
            sdk.admin.policies.set(GROUP_POLICIES, namespace="public/default")
        yield one


class Scene:
    """A new topic, and clients at the broker that does not own it."""

    def __init__(self, cluster: ProcessCluster, start) -> None:
        self.cluster, self._start, self.topic = cluster, start, f"t{next(_topics)}"
        with Client(cluster.service_url) as sdk:
            sdk.subscribe(self.topic, "keeps-the-messages").close()
        self.owner = asyncio.run(cluster.owner_of(self.topic))
        [self.other] = set(cluster.broker_names) - {self.owner}
        self.is_killed = False

    def client(self, *brokers: str) -> Program:
        ports = [self.cluster.rocketmq_ports[one] for one in brokers or [self.other]]
        return self._start(";".join(f"127.0.0.1:{port}" for port in ports), self.topic)

    def kill_owner(self) -> None:
        self.cluster.kill(self.owner)
        self.is_killed = True


@pytest.fixture
def scene(cluster, language, tmp_path):
    with ExitStack() as stack:
        one = Scene(
            cluster, lambda *given: stack.enter_context(Program(language, tmp_path, *given))
        )
        yield one
    if one.is_killed:
        cluster.start_again(one.owner)


def retried(client: Program, *words: object) -> list[str]:
    """Repeat a command until it succeeds, as an application must during a failover."""
    deadline_s = time.monotonic() + WAIT_S
    while not (line := client.attempt(*words)).startswith("ok"):
        assert time.monotonic() < deadline_s, line
        time.sleep(0.1)
    return line.split()[1:]


def received(client: Program, topic: str, wanted: set[str], group="g", text="*") -> set[str]:
    """Receive until the wanted messages have arrived, and then once more."""
    found, deadline_s = set(), time.monotonic() + WAIT_S
    while not wanted <= found:
        assert time.monotonic() < deadline_s, found
        found.update(retried(client, "receive", group, topic, text))
    return found | {*retried(client, "receive", group, topic, text)}


def test_normal_messages_and_filters_with_the_clients_own_broker_killed(scene):
    client, bodies = (
        scene.client(scene.owner, scene.other),
        [f"{x}{n}" for n in range(12) for x in "ab"],
    )
    for body in bodies:
        retried(client, "normal", body)
        if body == "a5":
            scene.kill_owner()

    assert received(client, scene.topic, {*bodies}) == {*bodies}
    for group, text, wanted in [
        ("tags", "a || c", {*bodies[::2]}),
        ("sql", "length > 2 AND TAGS = 'b'", {"b10", "b11"}),
    ]:
        assert received(client, scene.topic, wanted, group, text) == wanted


def test_fifo_messages_stay_in_order_for_a_push_consumer_that_fails(scene):
    client = scene.client()
    sent = {key: [f"{key}{n}{'!' * (n % 5 == 2)}" for n in range(15)] for key in "ab"}
    for key, bodies in sent.items():
        for body in bodies:
            client.do("fifo", body, key)
    client.do("push", "g")

    seen = {key: [] for key in sent}
    while any(seen[key][-1:] != sent[key][-1:] for key in sent):
        body, _ = client.event()
        seen[body[0]].append(body)
        if body == "a7!" and not scene.is_killed:
            scene.kill_owner()

    for key, bodies in seen.items():
        numbers = [sent[key].index(body) for body, _ in groupby(bodies)]
        assert [*dict.fromkeys(numbers)] == [*range(15)]
        assert len(numbers) <= 17, "only an acknowledgement that was not stored may be repeated"


def test_delayed_messages_are_delivered_or_recalled(scene):
    client = scene.client()
    [before], [after] = client.do("delay", "x", 3_600), client.do("delay", "y", 3_600)
    client.do("recall", before)
    [due] = client.do("delay", "due", 3)
    scene.kill_owner()

    retried(client, "recall", after)

    assert received(client, scene.topic, {"due"}) == {"due"}
    assert "already delivered" in client.attempt("recall", due)
    with Client(scene.cluster.service_url) as sdk:
        assert not sdk.admin.schedule.count(scene.topic)


def test_transactions_end_after_the_owner_died(scene):
    client = scene.client()
    for body in ("first", "second", "dropped"):
        client.do("half", body)
    assert not client.do("receive", "g", scene.topic)
    client.do("commit", "first")
    scene.kill_owner()

    assert received(client, scene.topic, {"first"}) == {"first"}
    retried(client, "rollback", "dropped")
    # After the last decision, the schedule may forget all three (H3).
    assert "already rolled back" in client.attempt("commit", "dropped")
    retried(client, "commit", "second")

    assert received(client, scene.topic, {"second"}) == {"second"}


def test_a_check_back_decides_the_half_messages_of_a_dead_producer_and_owner(scene):
    first, second = scene.client(scene.owner), scene.client()
    first.do("half", "good")
    first.do("half", "bad")
    first.kill()
    scene.kill_owner()
    assert not retried(second, "receive", "g", scene.topic)

    second.do("start")

    checked = set()
    while checked != {"good", "bad"}:
        checked.add(second.event()[1])
    assert received(second, scene.topic, {"good"}) == {"good"}
    with Client(scene.cluster.service_url) as sdk:
        assert not sdk.admin.schedule.count(scene.topic)


def test_a_message_that_keeps_failing_is_dead_lettered(scene):
    client = scene.client()
    client.do("normal", "poison")
    client.do("push", "g")

    assert [client.event() for _ in range(3)] == [["poison", str(n)] for n in (1, 2, 3)]
    assert received(client, f"{scene.topic}-g-dead", {"poison"}, "dead") == {"poison"}


def test_the_dead_letters_of_a_fifo_group_that_retries_in_its_client(scene):
    client, group = scene.client(), f"strict-{scene.topic}"
    for body in ("poison", "next"):
        client.do("fifo", body, "k")
    client.do("push", group)

    assert [client.event()[0] for _ in range(4)] == ["poison"] * 3 + ["next"]
    assert received(client, f"%DLQ%{group}", {"poison"}, "repair") == {"poison"}
    with Client(scene.cluster.service_url) as sdk:
        [letter] = sdk.admin.subscriptions.peek(f"{scene.topic}-{group}-dead", "redrive")
    assert letter.properties["dead_letter.reason"] == "the consumer gave up"
    assert client.attempt("receive", "retries", f"%RETRY%{group}").startswith("error")


def test_a_group_without_order_and_one_that_starts_at_the_end(scene):
    client = scene.client()
    for body in ("a!", "b", "c"):
        client.do("fifo", body, "k")
    client.do("push", f"free-{scene.topic}")

    events = [client.event() for _ in range(4)]
    assert (sorted(events[:3]), events[3]) == ([["a!", "1"], ["b", "1"], ["c", "1"]], ["a!", "2"])
    assert not client.do("receive", "late", scene.topic)
    client.do("normal", "new")
    assert received(client, scene.topic, {"new"}, "late") == {"new"}


def test_consumers_with_an_old_and_a_new_filter_run_side_by_side(scene):
    filters = {
        scene.client(): "o || b",
        scene.client(scene.owner): "TAGS NOT STARTSWITH 'o' AND length ENDSWITH '2' /* new */",
    }
    for client in filters:
        client.do("start")
    for client, text in [*filters.items()] * 2:
        client.do("receive", "g", scene.topic, text)
    for body in ("o1", "n1", "x11", "b1", "n2", "o2"):
        client.do("normal", body)

    got, deadline_s = {client: set() for client in filters}, time.monotonic() + WAIT_S
    while sum(map(len, got.values())) < 5:
        assert time.monotonic() < deadline_s, got
        for client, text in filters.items():
            got[client].update(client.do("receive", "g", scene.topic, text))

    assert [one - {"b1"} for one in got.values()] == [{"o1", "o2"}, {"n1", "n2"}]


async def test_a_token_and_a_namespace_over_tls(made, language, tmp_path):
    authority = Authority(tmp_path)

    def use(address: str) -> None:
        for role, result in [("root", "ok"), ("other", "error")]:
            arguments = address, "t", KEY.sign({"sub": role}), "public/default", "-"
            with Program(language, tmp_path, *arguments, trust=str(authority.path)) as client:
                assert client.attempt("normal", "a").startswith(result)
                if role == "root":
                    assert received(client, "t", {"a"}) == {"a"}

    options = {"access": access(), "tls": authority.issue("b"), "rocketmq_port": 0}
    async with made.broker("b1", **options) as node:
        await asyncio.to_thread(use, str(node.rocketmq_address))


@pytest.mark.timeout(300)
async def test_an_access_key_of_a_client_in_a_distant_time_zone(
    made, language, tmp_path, monkeypatch
):
    authority = Authority(tmp_path)
    (file := tmp_path / "secrets.key").write_text("k" * 32)
    monkeypatch.setenv("TZ", "Etc/GMT-14")

    def use(address: str) -> None:
        for secret, result in [(key.secret_key, "ok"), ("wrong", "error")]:
            arguments = address, "t", key.access_key, "shop/sales", secret
            with Program(language, tmp_path, *arguments, trust=str(authority.path)) as client:
                assert client.attempt("normal", "a").startswith(result)
                if result == "ok":
                    assert received(client, "t", {"a"}) == {"a"}

    settings = access(secrets_key=str(file))
    async with made.broker("b0", access=settings) as plain:
        await prepare(plain)
        async with sdk_client(plain, "boss") as boss:
            await boss.admin.users.create("orders", "unused", tenant="shop", groups=["boss"])
            key = await boss.admin.users.create_access_key("orders", tenant="shop")
    async with made.broker(
        "b1", access=settings, tls=authority.issue("b"), rocketmq_port=0
    ) as node:
        await asyncio.to_thread(use, str(node.rocketmq_address))
