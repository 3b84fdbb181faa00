"""docker-compose.yml in a real engine. Skipped where none runs."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from demo.ports import free_port
from magnetar import __version__
from magnetar.errors import Unauthorized
from tests.deploy.clients import connect, consume, numbered, publish, wait_until
from tests.deploy.compose_file import COMPOSE, DEPLOY
from tests.deploy.project import Project, build_images, output_of

RELEASE = "558ad10"
LAST_RELEASE = "7faedef1"
LOGIN = "--metadata-credentials=/secrets/metadata.login"

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.usefixtures("images")]


@pytest.fixture
def project() -> Iterator[Project]:
    with Project(COMPOSE).up() as running:
        yield running


def tool(project: Project, *arguments: str) -> str:
    return project.compose("exec", "-T", "broker", "magnetar", *arguments)


def wait_until_healthy(project: Project, servers: int) -> None:
    """Besides the service `http`."""
    wait_until(lambda: project.compose("ps").count("(healthy)") == servers + 1)


def test_the_image_runs_the_command_line() -> None:
    shown = output_of("docker", "run", "--rm", "magnetar:latest", "--version")

    assert shown == f"magnetar {__version__}\n"


def test_the_commands_of_the_readme_build_a_cluster_that_serves_the_host() -> None:
    readme = (DEPLOY.parent / "README.md").read_text()
    commands = readme.partition("## Run a cluster with Docker")[2].split("\n\n")[2]
    project, port = Project(COMPOSE, MAGNETAR_TAG="readme"), str(free_port())
    try:
        shown = output_of(
            "sh",
            "-ec",
            f"cd '{DEPLOY.parent}'\n{commands.replace('8080', port)}",
            **project.variables
            | {"COMPOSE_PROJECT_NAME": project.name, "MAGNETAR_HTTP_PORT": port},
        )
    finally:
        project.remove()
        output_of("docker", "rmi", "--force", "magnetar:readme", "magnetar-zookeeper:readme")

    assert shown.endswith('hello\n["persistent://public/default/greetings"]')


def test_a_replaced_container_continues_with_the_disk_of_the_removed_one(project: Project) -> None:
    wait_until_healthy(project, 3 + 3 + 2)
    [first] = output_of("docker", "ps", "-q", f"--filter=name={project.name}.bookie.1").split()
    output_of("docker", "rm", "--force", first)

    project.compose("up", "--detach")

    wait_until_healthy(project, 3 + 3 + 2)
    with connect(project.url(), project.token()) as client:
        assert [one.bookie_id for one in client.admin.bookies.list()] == [
            "bookie-1",
            "bookie-2",
            "bookie-3",
        ]


def test_nothing_is_lost_when_a_bookie_and_a_zookeeper_are_killed(project: Project) -> None:
    token, sent = project.token(), numbered(0, 20_000)
    victims = [project.compose("ps", "-q", name).split()[0] for name in ("bookie", "zookeeper-2")]
    with (
        connect(project.url(), token) as first,
        connect(project.url(replica=2), token) as second,
        second.subscribe("orders", "s") as consumer,
        ThreadPoolExecutor() as threads,
    ):
        publish(first, "orders", sent[:10_000])
        killing = threads.submit(output_of, "docker", "kill", *victims)
        for at in range(10_000, 19_000, 100):
            publish(first, "orders", sent[at : at + 100])
        killing.result()
        publish(first, "orders", sent[19_000:])

        assert consume(consumer, len(sent)) == sent


def test_bookies_and_brokers_scale_out_and_in(project: Project) -> None:
    token, sent, topics = project.token(), numbered(0, 100), [f"t{n}" for n in range(10)]
    project.compose("up", "--detach", "--scale", "bookie=4", "--scale", "broker=3")
    wait_until_healthy(project, 3 + 4 + 3)
    with connect(project.url(replica=3), token) as client:
        assert [one.bookie_id for one in client.admin.bookies.list()][3:] == ["bookie-4"]
        assert [one.broker_id for one in client.admin.brokers.list()][2:] == ["broker-3"]
        for topic in topics:
            client.subscribe(topic, "s").close()
            publish(client, topic, sent)

    tool(project, "cluster", "decommission", "bookie-4", LOGIN)
    project.compose("up", "--detach", "--scale", "bookie=3", "--scale", "broker=2")
    tool(project, "cluster", "decommission", "bookie-4", LOGIN)
    project.compose("down")
    project.compose("up", "--detach")

    wait_until_healthy(project, 3 + 3 + 2)
    tool(project, "fsck", LOGIN)
    with connect(project.url(), token) as client:
        for topic in topics:
            assert consume(client.subscribe(topic, "s"), len(sent)) == sent


def test_a_bookie_that_lost_its_disk_returns_once_the_loss_is_accepted(project: Project) -> None:
    wait_until_healthy(project, 3 + 3 + 2)
    project.compose("exec", "-T", "--index=1", "bookie", "mv", "/disks/2/log", "/disks/2/lost")
    project.compose("restart", "bookie")
    wait_until(lambda: "--accept-loss" in project.compose("logs", "bookie"))

    [lost] = output_of("docker", "ps", "-aq", f"--filter=name={project.name}.bookie.2").split()
    output_of("docker", "stop", lost)
    once = project.compose(
        "run", "--detach", "--no-deps", "-e", "REPLICA=2", "bookie", "--accept-loss"
    ).strip()
    wait_until(lambda: "bookie-2 ready" in output_of("sh", "-c", f"docker logs {once} 2>&1"))
    output_of("docker", "rm", "--force", once)
    output_of("docker", "start", lost)

    wait_until_healthy(project, 3 + 3 + 2)


def test_prometheus_scrapes_every_replica(project: Project) -> None:
    build_images(DEPLOY / "build-prometheus-image.sh")
    project.variables |= {
        "COMPOSE_PROFILES": "monitoring",
        "MAGNETAR_PROMETHEUS_IMAGE": "magnetar-prometheus:latest",
        "MAGNETAR_PROMETHEUS_PORT": str(free_port()),
    }

    project.compose("up", "--detach", "prometheus")

    wait_until_healthy(project, 3 + 3 + 2 + 1)
    query = "promtool", "query", "instant", "http://127.0.0.1:9090", "sum(up)"
    wait_until(lambda: "=> 5 " in project.compose("exec", "-T", "prometheus", *query))


def released_compose_file(folder: Path, release: str = RELEASE) -> Path:
    """Builds the images of the release under a tag of their own."""
    output_of("git", "-C", DEPLOY.parent, "archive", f"--output={folder}/tree.tar", release)
    output_of("tar", "--extract", f"--file={folder}/tree.tar", f"--directory={folder}")
    (folder / ".venv").symlink_to(DEPLOY.parent / ".venv")
    (folder / "deploy/ensure-docker.sh").write_text("#!/bin/sh\n")  # it would install Docker
    script, compose = folder / "deploy/build-images.sh", folder / "deploy/docker-compose.yml"
    for file in (script, compose):
        text = file.read_text().replace("${MAGNETAR_TAG:-latest}", "latest")
        file.write_text(text.replace(":latest", f":{release}"))
    build_images(script)
    return compose


def test_up_upgrades_a_running_cluster_of_the_last_release(tmp_path: Path) -> None:
    with Project(released_compose_file(tmp_path, LAST_RELEASE)).up() as project:
        token = project.token()
        with connect(project.url(), token) as client, client.subscribe("orders", "s") as old:
            publish(client, "orders", numbered(0, 1_000))
            consume(old, 400)

        project.files = (COMPOSE,)
        project.compose("up", "--detach")

        wait_until_healthy(project, 3 + 3 + 2)
        with connect(project.url(), token) as client:
            publish(client, "orders", numbered(1_000, 1_100))
            assert consume(client.subscribe("orders", "s"), 700) == numbered(400, 1_100)
        tool(project, "fsck", LOGIN)


def test_the_data_of_the_released_file_opens_and_is_then_protected(tmp_path: Path) -> None:
    ports = {f"MAGNETAR_PORT_{number}": str(free_port()) for number in (1, 2)}
    with Project(released_compose_file(tmp_path), **ports).up() as project:
        with connect(project.url("broker-1")) as client, client.subscribe("orders", "s") as old:
            publish(client, "orders", numbered(0, 1_000))
            consume(old, 400)
        project.compose("down")

        # The worst order: the two empty servers come first, and would be a majority.
        project.files = (COMPOSE,)
        project.compose("up", "--detach", "zookeeper-2", "zookeeper-3")
        wait_until(lambda: project.compose("logs", "zookeeper-3").count("not currently serv") > 5)
        project.compose("up", "--detach")
        wait_until_healthy(project, 3 + 3 + 2)
        project.compose("kill", "zookeeper")

        with connect(project.url(), project.token()) as client:
            publish(client, "orders", numbered(1_000, 1_100))
            assert consume(client.subscribe("orders", "s"), 700) == numbered(400, 1_100)
        tool(project, "fsck", LOGIN)
        with connect(project.url()) as stranger, pytest.raises(Unauthorized):
            stranger.create_producer("orders")
        with pytest.raises(AssertionError, match="Unauthorized"):
            tool(project, "cluster", "init")
        for service in ("bookie", "broker"):
            fetch = "import urllib.request as r; r.urlopen('http://127.0.0.1:8000/metrics')"
            with pytest.raises(AssertionError, match="HTTP Error 401"):
                project.compose("exec", "-T", service, "python3", "-c", fetch)
