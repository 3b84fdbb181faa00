"""docker-compose.yml in a real engine. Skipped where none runs."""

import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from magnetar import __version__
from magnetar.errors import Unauthorized
from server.local.ports import free_port
from tests.deploy.clients import TIMEOUT_S, connect, consume, numbered, publish
from tests.deploy.compose_file import COMPOSE, DEPLOY
from tests.deploy.host import Host
from tests.deploy.project import ARE_IMAGES_BUILT, LOGIN, Project, output_of, require_image
from tests.releases import extract
from tests.support.waiting import eventually_blocking

RELEASE = "558ad10"
LAST_RELEASE = "bebb3e4d"

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.usefixtures("images")]


@pytest.fixture
def project() -> Iterator[Project]:
    with Project(COMPOSE).up() as running:
        yield running


def test_the_image_runs_the_command_line() -> None:
    shown = output_of("docker", "run", "--rm", "magnetar:latest", "--version")

    assert shown == f"magnetar {__version__}\n"


@pytest.mark.compose
def test_the_image_runs_no_open_server_unasked() -> None:
    command = "docker", "run", "--rm", "--network=none", "magnetar:latest"
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)

    assert done.returncode == 1 and "MAGNETAR_STANDALONE_ACCESS_CONTROL" in done.stderr


@pytest.mark.compose
def test_the_image_runs_a_standalone_server_by_default() -> None:
    address = f"127.0.0.1:{free_port()}"
    choice = "--env=MAGNETAR_STANDALONE_ACCESS_CONTROL=off"
    options = "--detach", f"--publish={address}:6650", "--volume=/data", choice
    container = output_of("docker", "run", *options, "magnetar:latest").strip()
    try:
        with connect(f"magnetar://{address}") as client, client.subscribe("orders", "s") as reader:
            publish(client, "orders", numbered(0, 10))
            output_of("docker", "restart", container)
            publish(client, "orders", numbered(10, 20))

            assert consume(reader, 20) == numbered(0, 20)
    finally:
        output_of("docker", "rm", "--force", "--volumes", container)


@pytest.mark.compose
def test_the_commands_of_the_readme_build_a_cluster_that_serves_the_host() -> None:
    readme = (DEPLOY.parent / "README.md").read_text()
    commands = readme.partition("## Run a cluster with Docker")[2].split("\n\n")[2]
    project = Project(COMPOSE, MAGNETAR_TAG="latest" if ARE_IMAGES_BUILT else "readme")
    port = str(free_port())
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
    project.wait_until_healthy(3 + 3 + 2)
    [first] = output_of("docker", "ps", "-q", f"--filter=name={project.name}.bookie.1").split()
    output_of("docker", "rm", "--force", first)

    project.compose("up", "--detach")

    project.wait_until_healthy(3 + 3 + 2)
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
        connect(project.url(offset=1), token) as second,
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
    project.wait_until_healthy(3 + 4 + 3)
    with connect(project.url(), token) as client:
        assert [one.bookie_id for one in client.admin.bookies.list()][3:] == ["bookie-4"]
        assert [one.broker_id for one in client.admin.brokers.list()][2:] == ["broker-3"]
        for topic in topics:
            client.subscribe(topic, "s").close()
            publish(client, topic, sent)

    project.tool("cluster", "decommission", "bookie-4", LOGIN)
    project.compose("up", "--detach", "--scale", "bookie=3", "--scale", "broker=2")
    project.tool("cluster", "decommission", "bookie-4", LOGIN)
    project.compose("down")
    project.compose("up", "--detach")

    project.wait_until_healthy(3 + 3 + 2)
    project.tool("fsck", LOGIN)
    with connect(project.url(), token) as client:
        for topic in topics:
            assert consume(client.subscribe(topic, "s"), len(sent)) == sent


def test_a_bookie_that_lost_its_disk_returns_once_the_loss_is_accepted(project: Project) -> None:
    project.wait_until_healthy(3 + 3 + 2)
    project.compose("exec", "-T", "--index=1", "bookie", "mv", "/disks/2/log", "/disks/2/lost")
    project.compose("restart", "bookie")
    eventually_blocking(
        lambda: "--accept-loss" in project.compose("logs", "bookie"),
        timeout_s=TIMEOUT_S,
        pause_s=0.5,
    )

    [lost] = output_of("docker", "ps", "-aq", f"--filter=name={project.name}.bookie.2").split()
    output_of("docker", "stop", lost)
    once = project.compose(
        "run", "--detach", "--no-deps", "-e", "REPLICA=2", "bookie", "--accept-loss"
    ).strip()
    eventually_blocking(
        lambda: "bookie-2 ready" in output_of("sh", "-c", f"docker logs {once} 2>&1"),
        timeout_s=TIMEOUT_S,
        pause_s=0.5,
    )
    output_of("docker", "rm", "--force", once)
    output_of("docker", "start", lost)

    project.wait_until_healthy(3 + 3 + 2)


def test_a_bookie_with_a_new_volume_is_added_beside_the_running_ones(project, tmp_path) -> None:
    (tmp_path / "disk.yml").write_text(
        '{services: {bookie: {volumes: ["bookie-4:/disks/4"]}}, volumes: {bookie-4: {}}}'
    )
    project.files += (tmp_path / "disk.yml",)
    before = set(project.compose("ps", "--quiet").split())

    project.compose("up", "--detach", "--wait", "--no-recreate", "--scale=bookie=4")

    assert before < set(project.compose("ps", "--quiet").split())
    assert "log" in project.compose("exec", "-T", "--index=4", "bookie", "ls", "/disks/4")


@pytest.mark.parametrize("more_files", [(), (DEPLOY / "tls.yml",)], ids=["plain", "tls"])
def test_prometheus_scrapes_every_replica(more_files) -> None:
    image = "magnetar-prometheus:latest"
    require_image(image, DEPLOY / "build-prometheus-image.sh")
    variables = {"MAGNETAR_PROMETHEUS_IMAGE": image, "MAGNETAR_PROMETHEUS_PORT": str(free_port())}
    with Project(COMPOSE, *more_files, **variables).up() as project:
        project.variables["COMPOSE_PROFILES"] = "monitoring"

        project.compose("up", "--detach", "prometheus")

        project.wait_until_healthy(3 + 3 + 2 + 1)
        query = "promtool", "query", "instant", "http://127.0.0.1:9090", "sum(up)"
        eventually_blocking(
            lambda: "=> 5 " in project.compose("exec", "-T", "prometheus", *query),
            timeout_s=TIMEOUT_S,
            pause_s=0.5,
        )


def released_compose_file(folder: Path, release: str = RELEASE) -> Path:
    """Builds the images of the release under a tag of their own."""
    extract(release, folder)
    (folder / ".venv").symlink_to(DEPLOY.parent / ".venv")
    (folder / "deploy/ensure-docker.sh").write_text("#!/bin/sh\n")  # it would install Docker
    script, compose = folder / "deploy/build-images.sh", folder / "deploy/docker-compose.yml"
    for file in (script, *folder.glob("deploy/*.yml")):
        text = file.read_text().replace("${MAGNETAR_TAG:-latest}", "latest")
        text = text.replace("MAGNETAR_BASE_IMAGE", "RELEASE_BASE_IMAGE")  # it needs Debian 12
        file.write_text(text.replace(":latest", f":{release}"))
    require_image(f"magnetar:{release}", script)
    return compose


def test_up_upgrades_a_running_cluster_of_the_last_release(tmp_path: Path) -> None:
    released = released_compose_file(tmp_path, LAST_RELEASE)
    project = Host(MAGNETAR_BOOKIES="4").project
    current_files = project.files
    project.files = (released, released.with_name("protocols.yml"))
    with project.up():
        token = project.token()
        with connect(project.url(), token) as client, client.subscribe("orders", "s") as old:
            publish(client, "orders", numbered(0, 1_000))
            consume(old, 400)

        project.files = current_files
        project.compose("up", "--detach")

        project.wait_until_healthy(3 + 4 + 2, proxies=3)
        with connect(project.url(), token) as client:
            publish(client, "orders", numbered(1_000, 1_100))
            assert consume(client.subscribe("orders", "s"), 700) == numbered(400, 1_100)
        project.tool("fsck", LOGIN)


def test_up_upgrades_the_two_sites_of_the_last_release(tmp_path: Path) -> None:
    released = released_compose_file(tmp_path, LAST_RELEASE).with_name("two-sites.yml")
    ports = {f"MAGNETAR_{site}_PORT": str(free_port()) for site in ("EAST", "WEST")}
    # Replicas of that file can fail if they fill a new volume at the same time.
    with Project(released, **ports).up("--scale=east-bookie=1", "east-bookie") as project:
        project.compose("up", "--detach", "east-broker")
        token = project.token("east-broker")
        with connect(project.url_of("east-broker"), token) as client:
            client.subscribe("orders", "s").close()
            publish(client, "orders", numbered(0, 100))

        project.files = (DEPLOY / "two-sites.yml",)
        project.compose("up", "--detach", "--wait")

        with connect(project.url_of("east-broker"), token) as client:
            assert consume(client.subscribe("orders", "s"), 100) == numbered(0, 100)


def test_the_data_of_the_released_file_opens_and_is_then_protected(tmp_path: Path) -> None:
    ports = {f"MAGNETAR_PORT_{number}": str(free_port()) for number in (1, 2)}
    with Project(released_compose_file(tmp_path), **ports).up() as project:
        with connect(project.url_of("broker-1")) as client, client.subscribe("orders", "s") as old:
            publish(client, "orders", numbered(0, 1_000))
            consume(old, 400)
        project.compose("down")

        # The worst order: the two empty servers come first, and would be a majority.
        project.files = (COMPOSE,)
        project.compose("up", "--detach", "zookeeper-2", "zookeeper-3")
        eventually_blocking(
            lambda: project.compose("logs", "zookeeper-3").count("not currently serv") > 5,
            timeout_s=TIMEOUT_S,
            pause_s=0.5,
        )
        project.compose("up", "--detach")
        project.wait_until_healthy(3 + 3 + 2)
        project.compose("kill", "zookeeper")

        with connect(project.url(), project.token()) as client:
            publish(client, "orders", numbered(1_000, 1_100))
            assert consume(client.subscribe("orders", "s"), 700) == numbered(400, 1_100)
        project.tool("fsck", LOGIN)
        with connect(project.url()) as stranger, pytest.raises(Unauthorized):
            stranger.create_producer("orders")
        with pytest.raises(AssertionError, match="Unauthorized"):
            project.tool("cluster", "init")
        for service in ("bookie", "broker"):
            fetch = "import urllib.request as r; r.urlopen('http://127.0.0.1:8000/metrics')"
            with pytest.raises(AssertionError, match="HTTP Error 401"):
                project.compose("exec", "-T", service, "python3", "-c", fetch)
