"""two-sites.yml in a real engine."""

import pytest

from magnetar import InitialPosition
from magnetar.sync import Client
from server.local.ports import free_port
from tests.deploy.clients import TIMEOUT_S, connect, consume, numbered, publish
from tests.deploy.compose_file import DEPLOY
from tests.deploy.project import Project, output_of
from tests.support.waiting import eventually_blocking

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.usefixtures("images")]


def wait_until_joined(project: Project) -> None:
    assert output_of("docker", "wait", project.compose("ps", "-aq", "join").strip()) == "0\n"


def has_crossed(client: Client) -> bool:
    return any(
        one.connected and not one.backlog_messages and not one.pending_acknowledgements
        for one in client.admin.topics.stats("orders").replication
    )


def test_a_subscription_moves_west_when_east_dies_and_then_back() -> None:
    ports = {f"MAGNETAR_{site}_PORT": str(free_port()) for site in ("EAST", "WEST")}
    with Project(DEPLOY / "two-sites.yml", **ports).up("--wait") as project:
        token = project.token("east-broker")
        with connect(project.url_of("east-broker"), token) as east:
            publish(east, "orders", numbered(0, 1_000))
            with east.subscribe("orders", "s", initial_position=InitialPosition.Earliest) as first:
                assert consume(first, 400) == numbered(0, 400)
            eventually_blocking(lambda: has_crossed(east), timeout_s=TIMEOUT_S, pause_s=0.5)

        project.compose("kill", "east-broker", "east-bookie", "east-zookeeper")

        with connect(project.url_of("west-broker"), token) as west:
            publish(west, "orders", numbered(1_000, 1_200))
            with west.subscribe("orders", "s") as second:
                assert consume(second, 700) == numbered(400, 1_100)
            project.compose("up", "--detach")
            wait_until_joined(project)
            eventually_blocking(lambda: has_crossed(west), timeout_s=TIMEOUT_S, pause_s=0.5)

        with connect(project.url_of("east-broker"), token) as east:
            assert consume(east.subscribe("orders", "s"), 100) == numbered(1_100, 1_200)
