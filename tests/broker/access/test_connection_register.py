"""The register divides a port's connections between tenants, and between hosts before the login."""

from collections import Counter
from random import Random
from types import SimpleNamespace

import pytest

from broker.access.connections import SPARE_LOGINS, ConnectionRegister
from broker.access.control import AccessControl
from broker.access.reauthorization import Ending
from broker.access.rules import PRODUCE, Resource
from broker.access.shares import Shares
from broker.api.connection import MAX_TOPICS
from broker.api.requests import (
    ClosedByAdministrator,
    ConnectionReplaced,
    Principal,
    TooManyConnections,
)
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address

LIMIT = 12


class Socket:
    outcome = None

    def end(self, error):
        self.outcome = error

    def abort(self):
        self.outcome = "aborted"


@pytest.fixture
def register() -> ConnectionRegister:
    port = SimpleNamespace(max_connections=LIMIT, max_clients=LIMIT)
    ports = dict.fromkeys(("pulsar", "kafka", "amqp", "mqtt", "rocketmq"), port)
    settings = SimpleNamespace(broker_id="b1", **ports)
    return ConnectionRegister(settings, AccessControl(), SystemClock(), lambda _tenant: 0)


def arrive(register, host="10.0.0.1"):
    socket = Socket()
    return register.add("pulsar", Address(host, 1), socket, is_encrypted=False), socket


def fill(register, tenant) -> list[Socket]:
    """Log in until that is refused."""
    sockets = []
    with pytest.raises(TooManyConnections, match=r"12 per broker; setting pulsar\.max_connections"):
        for _ in range(LIMIT + 1):
            connection, socket = arrive(register)
            register.admit(connection, Principal("p", f"tenant:{tenant}/app"))
            sockets.append(socket)
    register.remove(connection)
    return sockets


def test_a_lone_tenant_gets_all_connections_and_several_get_equal_shares(register):
    first = fill(register, "a")
    assert len(first) == LIMIT

    fill(register, "b")
    fill(register, "c")

    assert Counter(one.account for one in register.all()) == {"a": 4, "b": 4, "c": 4}
    assert [one.outcome for one in first[:4]] == [None] * 4
    assert all("more than its share" in str(one.outcome) for one in first[4:])
    assert not fill(register, "a")


def test_sockets_without_a_login_displace_only_those_of_their_own_host(register):
    connection, early = arrive(register, "10.0.0.2")

    silent = [arrive(register)[1] for _ in range(1_000)]

    kept = LIMIT + SPARE_LOGINS - 1
    assert [one.outcome for one in silent] == ["aborted"] * (1_000 - kept) + [None] * kept
    register.admit(connection, Principal("p", "tenant:a/app"))
    assert (early.outcome, len(fill(register, "a"))) == (None, LIMIT - 1)


def test_what_a_connection_remembers_is_bounded(register):
    connection, _ = arrive(register)
    principal = Principal("p", "app", connection=connection)
    register.admit(connection, principal)

    connection.describe_client("x" * 10_000, b"no text", "\ud800")
    for number in range(2 * MAX_TOPICS):
        use = register.use(principal, PRODUCE, Resource.named(topic=f"t{number}"))
        connection.add_session("public", session := Ending(print))
        session.closed = True

    assert (len(connection.client_name), connection.client_version) == (200, "")
    assert connection.client_id == "?"
    assert len(use.published) == MAX_TOPICS
    assert len(connection.sessions) < 50


async def test_an_idle_connection_forgets_its_closed_sessions(register):
    """A closed session refers to its topic, which may have been unloaded."""
    connection, _ = arrive(register)
    register.admit(connection, Principal("p", "app"))
    connection.add_session("public", closed := Ending(print))
    connection.add_session("public", kept := Ending(print))
    closed.closed = True

    await register.measure_rates(1)

    assert connection.sessions == [("public", kept)]


def test_a_session_that_opens_during_a_close_ends_too(register):
    connection, _ = arrive(register)
    register.admit(connection, Principal("p", "app"))
    error, ended = ClosedByAdministrator("closed"), []

    register.end(connection, error)
    connection.add_session("public", Ending(ended.append))

    assert ended == [error]


def test_shares_know_their_largest_holder():
    random, shares, model = Random(1), Shares[int](), {name: [] for name in "abc"}
    for item in range(2_000):
        held = model[holder := random.choice("abc")]
        if held and random.random() < 0.55:
            shares.discard(holder, held.pop(random.randrange(len(held))))
        else:
            held.append(item)
            shares.add(holder, item)

        sizes = [len(one) for one in model.values()]
        assert (shares.total, shares.most) == (sum(sizes), max(sizes))
        if shares.total:
            largest = [one for one in model.values() if len(one) == shares.most]
            assert shares.of_largest(newest=True) in [one[-1] for one in largest]
            assert shares.of_largest(newest=False) in [one[0] for one in largest]


def test_at_a_full_port_a_client_replaces_only_its_own_connection(register):
    def log_in() -> Socket:
        connection, socket = arrive(register)
        connection.client_key = ("device",)
        register.admit(connection, Principal("p", "tenant:a/app"))
        return socket

    stale = log_in()
    others = fill(register, "a")

    log_in()

    assert isinstance(stale.outcome, ConnectionReplaced)
    assert not any(one.outcome for one in others)
    assert (register.counts()["pulsar"], register.refusals()["pulsar"]) == (LIMIT, 1)
