"""On each port, an administrator sees who is connected, and who is refused and why."""

import shlex
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from broker.settings import AuthenticationLimits, GatewayLimits
from magnetar import AuthenticationToken
from magnetar.admin.access_values import AccessQuestion
from magnetar.mqtt_filters import filter_grant_topic
from metadata.brokers import AMQP, GRPC, HTTP, KAFKA, MQTT, ROCKETMQ
from tests.broker.access.guarded import KEY, SECRET, access
from tests.broker.protocols.pulsar.cluster import running_cluster
from tests.ports.case import BOTH, GROUP, TOPIC, USER, USER_GROUP, Case, Login, denied, refusal_of
from tests.ports.drivers import DRIVERS, WAIT_S

pytestmark = pytest.mark.extended

ATTEMPTS = 3


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    (secrets_key := tmp_path_factory.mktemp("ports") / "secrets.key").write_text("k" * 32)
    ports = dict.fromkeys(("kafka_port", "amqp_port", "mqtt_port", "rocketmq_port"), 0)
    settings = access(limits=AuthenticationLimits(timeout_s=60), secrets_key=str(secrets_key))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CLUSTER_KEY", SECRET)
        gateway = GatewayLimits(producer_idle_s=600)  # its producers stay in the statistics
        with running_cluster(access=settings, gateway=gateway, **ports) as made:
            yield made


def client_of(cluster, role: str):
    return cluster.sdk_client(authentication=AuthenticationToken(KEY.sign({"sub": role})))


@pytest.fixture(scope="module")
def on_ports(cluster):
    """Return a function that runs a check on ports, with the tenant's administrator."""
    root = client_of(cluster, "root")

    def run(check: Callable, port: str) -> None:
        case = Case(cluster, root, port, WAIT_S)
        case.admin.permissions.grant(f"boss-{case.tenant}", ["admin"], tenant=case.tenant)
        with case.stack:
            check(case, client_of(cluster, f"boss-{case.tenant}").admin)

    def run_all(check: Callable, ports=tuple(DRIVERS)) -> None:
        with ThreadPoolExecutor(len(ports)) as threads:
            results = {port: threads.submit(run, check, port) for port in ports}
        failed = {port: error for port, one in results.items() if (error := one.exception())}
        if failed:
            raise ExceptionGroup(f"fails on {', '.join(failed)}", [*failed.values()])

    return run_all


def findings(admin, code: str = "access_refused") -> list:
    return [one for one in admin.diagnose() if one.code == code]


def role_of(case: Case) -> str:
    return f"tenant:{case.tenant}/{USER}"


def run_command(case: Case, command: str, role: str) -> None:
    url, token = f"magnetar://{case.cluster.nodes[0].address}", KEY.sign({"sub": role})
    words = [sys.executable, "-m", *shlex.split(command), "--url", url]
    done = subprocess.run(words, env={"MAGNETAR_TOKEN": token}, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr


def keep_trying(case: Case, login: Login) -> None:
    for _ in range(ATTEMPTS):
        with case.connected(login) as client:
            assert refusal_of(lambda: client.publish(TOPIC, b"x"))


def test_statistics_name_the_client_only_to_an_administrator(on_ports):
    def check(case: Case, boss) -> None:
        case.grant(*BOTH)
        case.grant("consume", role="reader")
        client = case.client()
        poll = client.consume(TOPIC, GROUP)
        client.publish(TOPIC, b"one")
        case.until(poll, "the message arrives")

        stats = boss.topics.stats(case.full())
        hidden = client_of(case.cluster, "reader").admin.topics.stats(case.full())

        shared = [one.client for one in stats.publishers.connections] if stats.publishers else []
        producers = [one.client for one in stats.producers if one.client] + shared
        consumers = [x.client for one in stats.subscriptions for x in one.consumers]
        assert len(producers) == (case.port != HTTP)
        assert bool(consumers) == (case.port not in (KAFKA, MQTT))
        for one in producers + consumers:
            assert (one.user, one.protocol) == (role_of(case), case.port)
            assert one.address.startswith("127.0.0.1")
            if case.port != HTTP:
                found = boss.connections.get(one.connection_id, tenant=case.tenant)
                assert (found.address, found.user) == (one.address, one.user)
        assert hidden.producers
        assert USER not in repr(hidden)
        assert "127.0.0.1" not in repr(hidden)

    on_ports(check)


def test_a_publisher_to_an_exchange_is_listed_at_the_queue(on_ports):
    def check(case: Case, boss) -> None:
        case.grant(*BOTH)
        channel = case.client()._connection.channel()
        channel.confirm_delivery()
        channel.queue_bind(TOPIC, "amq.topic", "#")
        channel.basic_publish("amq.topic", "any", b"x")

        (found,) = boss.topics.stats(case.full()).publishers.connections
        assert (found.user, found.protocol) == (role_of(case), AMQP)

    on_ports(check, [AMQP])


def test_the_command_for_a_missing_permission_ends_the_finding(on_ports):
    def check(case: Case, boss) -> None:
        keep_trying(case, case.login)

        (found,) = findings(boss)
        assert f"of user '{role_of(case)}' at 127.0.0.1 is refused" in found.problem
        assert found.subject.name == role_of(case)
        refusal = boss.access.refusals(tenant=case.tenant)[0]
        assert refusal.protocol == case.port
        assert not boss.access.explain(refusal.user, refusal.question).allowed

        run_command(case, found.command, f"boss-{case.tenant}")
        case.soon_allowed(case.publishes)
        assert boss.access.explain(refusal.user, refusal.question).allowed
        assert findings(boss) == []

    on_ports(check)


def test_a_wrong_password_is_named_until_the_user_logs_in(on_ports):
    def check(case: Case, boss) -> None:
        case.grant(*BOTH)
        keep_trying(case, case.login._replace(password="something else"))

        (found,) = findings(boss)
        if case.port == ROCKETMQ:
            assert "the access key or the secret key is wrong" in found.problem
            return
        assert found.problem.endswith("is refused: its password is wrong")
        assert found.command == f"magnetar admin users set-password {USER} --tenant {case.tenant}"
        if case.port not in (HTTP, GRPC):  # they keep no connection to the first broker

            def is_gone_after_a_login() -> bool:
                case.client().publish(TOPIC, b"x")
                return findings(boss) == []

            # The last attempt of a closed client can be refused after the first login.
            case.until(is_gone_after_a_login, "the finding is gone")

    on_ports(check)


def test_an_unknown_user_is_named(on_ports):
    def check(case: Case, boss) -> None:
        keep_trying(case, case.login._replace(user="alicia"))

        (found,) = findings(boss)
        assert "alicia" in found.problem
        assert f"neither the cluster nor the tenant {case.tenant} stores" in found.problem

    on_ports(check, [one for one in DRIVERS if one != ROCKETMQ])


def test_an_expired_token_is_named_with_its_subject(on_ports):
    def check(case: Case, _boss) -> None:
        role = f"late-{case.port}"
        keep_trying(case, case.login._replace(token=KEY.sign({"sub": role, "exp": 1})))

        (found,) = (one for one in findings(case.admin) if f"'{role}'" in one.problem)
        assert "expired" in found.problem

    on_ports(check)


def test_an_unknown_namespace_is_named(on_ports):
    def check(case: Case, boss) -> None:
        case.namespace = f"{case.tenant}/sails"
        case.admin.permissions.grant(USER, ["admin"], tenant=case.tenant)
        keep_trying(case, case.login)

        (found,) = findings(boss)
        assert "sails" in found.problem
        assert "namespace" in found.remedy

    on_ports(check, [AMQP, MQTT])


def test_a_limit_of_connections_replaces_its_refusals(on_ports):
    def check(case: Case, boss) -> None:
        case.grant(*BOTH)
        case.limit_tenant(max_connections=1)
        case.client().publish(TOPIC, b"x")
        keep_trying(case, case.login)

        (found,) = findings(boss, "tenant_limit")
        assert "max_connections: it uses 1 of 1 at broker b1" in found.problem
        assert findings(boss) == []
        assert {one.cause for one in boss.access.refusals(tenant=case.tenant)} == {"limit"}

    on_ports(check, [AMQP, MQTT])


def test_explanations_agree_with_what_clients_may_do(on_ports):
    def check(case: Case, boss) -> None:
        asked = {
            AMQP: AccessQuestion("consume-queue", TOPIC, case.namespace),
            MQTT: AccessQuestion("subscribe-mqtt", "#", f"{case.namespace}/{TOPIC}"),
            KAFKA: AccessQuestion("consume", TOPIC, case.namespace, group=GROUP),
        }.get(case.port, AccessQuestion("consume", case.full(), subscription=GROUP))

        def reasons(allowed: bool) -> str:
            case.until(lambda: boss.access.explain(USER, asked).allowed == allowed, "it changes")
            return " ".join(one.reason for one in boss.access.explain(USER, asked).checks)

        case.grant("produce")
        assert "consume" in reasons(False)
        denied(case.consumes)

        case.grant("consume", role=USER_GROUP)
        assert f"'{USER_GROUP}' has a grant to consume on the whole namespace" in reasons(True)
        case.soon_allowed(case.consumes)

        case.acl("read", "topic", TOPIC, permission="deny")
        assert "an ACL denies" in reasons(False)
        case.soon_refused(case.consumes)

    on_ports(check)


def test_the_command_for_an_mqtt_topic_keeps_the_other_action(on_ports):
    def check(case: Case, boss) -> None:
        topic = filter_grant_topic("key", case.full())
        case.admin.permissions.grant(role_of(case), ["consume"], topic=topic)
        keep_trying(case, case.login)

        (found,) = findings(boss)
        assert "may not produce on the MQTT topic 'key'" in found.problem
        run_command(case, found.command, f"boss-{case.tenant}")

        case.soon_allowed(case.publishes)
        assert findings(boss) == []
        (held,) = boss.permissions.list(namespace=case.namespace)
        assert held.actions == BOTH

    on_ports(check, [MQTT])


def test_a_missing_permission_on_a_group_is_named(on_ports):
    def check(case: Case, boss) -> None:
        case.grant("consume", topic=TOPIC)
        denied(case.consumes)

        (found,) = findings(boss)
        assert f"'{GROUP}'" in found.problem
        question = boss.access.refusals(tenant=case.tenant)[0].question
        assert (question.action, question.name) == ("join-group", GROUP)
        run_command(case, found.command, f"boss-{case.tenant}")
        case.soon_allowed(case.consumes)

    on_ports(check, [KAFKA])
