"""Clients on the host use the Compose cluster through its proxies, in a real engine."""

import logging
import resource
import socket
import ssl
from contextlib import ExitStack, contextmanager

import pytest

from magnetar import AuthenticationToken, sync
from server.local.ports import LOOPBACK
from tests.chaos.long_run.traffic import Threads, Traffic
from tests.chaos.protocol_clients import FAMILIES, TOPIC
from tests.deploy.clients import TIMEOUT_S, connect, consume, numbered
from tests.deploy.compose_file import DEPLOY
from tests.deploy.host import PROGRAMS, Host, Rest
from tests.deploy.project import LOGIN, output_of
from tests.support.waiting import eventually_blocking

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_200), pytest.mark.usefixtures("images")]

MAX_CONNECTIONS = 3_000
TLS_OPTIONS = (
    "--tls-certificate=/secrets/tls/node.pem",
    "--tls-key=/secrets/tls/node.key",
    "--tls-trust-certs=/secrets/tls/ca.pem",
)
TOPICS = [f"orders-{number}" for number in range(8)]


@pytest.fixture
def host(caplog):
    caplog.set_level(logging.CRITICAL, "pika")
    with Host(MAGNETAR_PROXY_CONNECTIONS=str(MAX_CONNECTIONS)).up() as running:
        yield running


@contextmanager
def traffic_of_all_protocols(host):
    tokens = [
        host.project.tool("token", "create", role, "--key=/secrets/token.key").strip()
        for role in ("writer", "reader")
    ]
    with connect(host.service_url, host.token) as client:
        client.admin.topics.create(TOPIC)
        client.admin.policies.set({"retention_minutes": -1}, topic=TOPIC)
        for role, action in (("writer", "produce"), ("reader", "consume")):
            client.admin.permissions.grant(role, [action], namespace="public/default")
    with ExitStack() as stack:
        traffic = Traffic([family(host, stack, *tokens) for family in (*FAMILIES, Rest)], stack)
        traffic.wait_for_progress()
        yield traffic
        traffic.finish()
        print(traffic.summary())


@contextmanager
def sends_that_must_not_fail(host):
    """Send to several topics with the SDK's default timeouts, and without a retry."""
    login = AuthenticationToken(host.token)
    with sync.Client(host.service_url, authentication=login) as client, ExitStack() as stack:
        consumers = [client.subscribe(topic, "check") for topic in TOPICS]
        producers = [client.create_producer(topic) for topic in TOPICS]
        sent = []

        def send():
            sent.extend(numbered(len(sent), len(sent) + 1))
            for producer in producers:
                producer.send(sent[-1])

        finish = Threads(stack).repeat(send, pause_s=0.5)
        yield
        finish()
        for consumer in consumers:
            assert consume(consumer, len(sent)) == sent


def owner_of_topic(host) -> str:
    with connect(host.service_url, host.token) as client:
        return client.admin.topics.stats(TOPIC).owner


def starts_of_containers(project) -> set[str]:
    ids = project.compose("ps", "--quiet").split()
    shown = output_of("docker", "inspect", "--format={{.Name}}@{{.State.StartedAt}}", *ids)
    return set(shown.split())


def scale(project, **replicas) -> None:
    options = [f"--scale={service}={count}" for service, count in replicas.items()]
    project.compose("up", "--detach", "--wait", *options)


@pytest.mark.parametrize(
    ("fault", "cure"),
    [pytest.param("kill", "start", marks=pytest.mark.compose), ("pause", "unpause")],
)
def test_clients_go_on_while_each_broker_in_turn_is_lost(host, fault, cure):
    with traffic_of_all_protocols(host) as traffic, sends_that_must_not_fail(host):
        owner = owner_of_topic(host)
        for broker in (owner, *{"broker-1", "broker-2"} - {owner}):
            container = f"{host.project.name}-{broker}"
            output_of("docker", fault, container)
            traffic.wait_for_progress()
            assert owner_of_topic(host) != broker
            output_of("docker", cure, container)
            host.project.wait_until_healthy(servers=3 + 3 + 2, proxies=3)
            traffic.wait_for_progress()


@pytest.mark.compose
def test_scaling_restarts_no_other_container_and_fails_no_send(host):
    project = host.project
    with traffic_of_all_protocols(host) as traffic, sends_that_must_not_fail(host):
        at_first = starts_of_containers(project)
        scale(project, broker=4, bookie=4)
        traffic.wait_for_progress()
        at_most = starts_of_containers(project)
        assert at_first < at_most and len(at_most) == len(at_first) + 3

        with connect(host.service_url, host.token) as client:
            for number in (1, 2, 3):  # so that clients must use a new broker, and then lose it
                client.admin.brokers.drain(f"broker-{number}")
            traffic.wait_for_progress()
            assert owner_of_topic(host) == "broker-4"
            client.admin.brokers.resume("broker-1")

        project.tool("cluster", "decommission", "bookie-4", LOGIN)
        project.variables["MAGNETAR_BROKERS"] = "1"
        scale(project, bookie=3)
        traffic.wait_for_progress()
        assert starts_of_containers(project) == {x for x in at_first if "broker-2" not in x}

    for client in PROGRAMS:  # the page Connect must name no broker that is gone
        host.run_first_program(client)


def test_another_range_of_ports_replaces_only_its_proxy(host):
    project = host.project
    with sends_that_must_not_fail(host):
        before = starts_of_containers(project)
        project.variables["MAGNETAR_PORTS"] = project.variables["MAGNETAR_PORTS"].partition("-")[0]
        scale(project, broker=4, bookie=4)

    [replaced] = before - starts_of_containers(project)
    assert "-grpc-" in replaced


def responds(link, request: bytes, response: bytes) -> bool:
    try:
        link.sendall(request)
        return link.recv(len(response)) == response
    except ConnectionError:
        return False


def mqtt_device(host, stack, name: str) -> socket.socket | None:
    """Return a connection that has logged in, or None if it was closed."""
    fields = [text.encode() for text in (name, "admin", f"token:{host.token}")]
    body = b"\0\4MQTT\4\xc2\0\0" + b"".join(len(field).to_bytes(2) + field for field in fields)
    packet = bytes([0x10, len(body) % 128 + 128, len(body) // 128]) + body
    link = stack.enter_context(socket.create_connection((LOOPBACK, host.ports["mqtt"]), 60))
    return link if responds(link, packet, b"\x20\2\0\0") else None


def test_at_the_limit_of_connections_only_a_new_one_is_refused(host):
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    with ExitStack() as stack:
        devices = [mqtt_device(host, stack, f"device-{n}") for n in range(MAX_CONNECTIONS)]

        assert all(devices)
        assert not any(mqtt_device(host, stack, "late") for _ in range(200))
        assert all(responds(device, b"\xc0\0", b"\xd0\0") for device in devices)
        assert "public" in host.request("/admin/v2/tenants")
        devices[0].close()
        eventually_blocking(
            lambda: mqtt_device(host, stack, "late"), timeout_s=TIMEOUT_S, pause_s=0.5
        )


def test_a_broker_without_zookeeper_keeps_its_connections(host):
    def asks_for_health(link) -> bool:
        link.sendall(b"HEAD /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
        return b" 200 OK" in link.recv(4096)

    address = LOOPBACK, host.ports["http"]
    with socket.create_connection(address, 60) as old:
        assert asks_for_health(old)
        host.project.compose("kill", "zookeeper", "zookeeper-2")
        eventually_blocking(
            lambda: host.project.compose("ps", "broker").count("(unhealthy)") == 2,
            timeout_s=TIMEOUT_S,
            pause_s=0.5,
        )

        assert asks_for_health(old)
        with socket.create_connection(address, 60) as new:
            assert asks_for_health(new)


def test_a_bookie_is_not_taken_for_a_broker(host):
    proxy = f"{host.project.name}-wrong-proxy"
    host.project.compose(
        "run",
        "--detach",
        "--no-deps",
        f"--name={proxy}",
        "--entrypoint=forward-ports",
        "http",
        "8000=bookie:8000",
    )

    eventually_blocking(
        lambda: output_of("sh", "-c", f"docker logs {proxy} 2>&1").count("is DOWN") >= 3,
        timeout_s=TIMEOUT_S,
        pause_s=0.5,
    )


def run_worker(host, **variables) -> None:
    host.project.files += (DEPLOY / "worker.yml",)
    host.project.variables |= {"WORKER_TOKEN": host.token, "MAGNETAR_WORKERS": "1", **variables}
    before = starts_of_containers(host.project)
    host.project.compose("up", "--detach")
    is_ready = "probe magnetar worker >/dev/null && echo ready || true"
    eventually_blocking(
        lambda: host.project.compose("exec", "-T", "broker", "sh", "-c", is_ready),
        timeout_s=TIMEOUT_S,
        pause_s=0.5,
    )
    assert before < starts_of_containers(host.project)


def test_the_programs_of_the_console_run_beside_a_worker(host):
    run_worker(host)

    for client in PROGRAMS:
        host.run_first_program(client)

    host.project.files = host.project.files[:1]
    host.project.compose("up", "--detach")
    proxy = f"--filter=name={host.project.name}-protocols"
    eventually_blocking(
        lambda: "(unhealthy)" in output_of("docker", "ps", proxy), timeout_s=TIMEOUT_S, pause_s=0.5
    )


def test_tls_is_turned_on_for_all_clients_and_for_new_servers(host, tmp_path):
    project = host.project
    project.files += (DEPLOY / "tls.yml",)
    scale(project)
    host.authority = str(tmp_path / "ca.pem")
    project.compose("cp", "broker:/secrets/tls/ca.pem", host.authority)

    before = starts_of_containers(project)
    project.variables |= {"MAGNETAR_BROKERS": "3", "MAGNETAR_BOOKIES": "4"}
    scale(project)
    assert before < starts_of_containers(project)
    for client in PROGRAMS:
        host.run_first_program(client)
    context = ssl.create_default_context(cafile=host.authority)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.set_alpn_protocols(["h2"])
    with socket.create_connection((LOOPBACK, host.ports["rocketmq"]), 60) as link:
        context.wrap_socket(link, server_hostname="localhost").close()

    project.tool("produce", "greetings", "-m", "hello")
    project.tool("cluster", "decommission", "bookie-4", LOGIN, *TLS_OPTIONS)
    project.tool("fsck", LOGIN, *TLS_OPTIONS)
    run_worker(host, WORKER_SERVICE_URL="magnetar+tls://broker:6650")
    host.authority = ""
    with pytest.raises(OSError, match="requires TLS"):
        host.request("/admin/v2/tenants")
