"""Each rule holds on each port, unless the manual lists an exception, which must still be one."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from broker.settings import AuthenticationLimits, BrokerLimits
from magnetar import AuthenticationToken
from tests.broker.access.guarded import KEY, SECRET, access
from tests.broker.protocols.pulsar.cluster import running_cluster
from tests.ports import limits, permissions, revocations, spellings, tenant_limits  # noqa: F401
from tests.ports.case import Case
from tests.ports.drivers import DRIVERS, WAIT_S, Refused
from tests.ports.exceptions import EXCEPTIONS
from tests.ports.rules import RULES

pytestmark = pytest.mark.extended

EXCEPTION_PATIENCE_S = 1
"""How long an exception's check waits for what should not happen. Too short a time hides only that
the exception is obsolete."""


@pytest.fixture
def check(tmp_path):
    """Start a cluster per rule. In a shared one, each change would revisit all earlier topics."""
    (secrets_key := tmp_path / "secrets.key").write_text("k" * 32)
    ports = dict.fromkeys(("kafka_port", "amqp_port", "mqtt_port", "rocketmq_port"), 0)
    settings = access(limits=AuthenticationLimits(timeout_s=60), secrets_key=str(secrets_key))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CLUSTER_KEY", SECRET)
        patch.setattr("broker.access.reauthorization.CHECK_INTERVAL_S", 0.1)
        timers = BrokerLimits(maintenance_interval_s=1)  # it checks the age of backlogs
        with running_cluster(access=settings, limits=timers, **ports) as cluster:
            root = cluster.sdk_client(authentication=AuthenticationToken(KEY.sign({"sub": "root"})))

            def run(name: str, port: str) -> None:
                is_exception = (name, port) in EXCEPTIONS
                case = Case(cluster, root, port, EXCEPTION_PATIENCE_S if is_exception else WAIT_S)
                with case.stack:
                    try:
                        RULES[name].check(case)
                    except AssertionError, Refused:
                        if not is_exception:
                            raise
                    else:
                        assert not is_exception, "the rule holds now; remove its exception"

            yield run


@pytest.mark.parametrize("name", RULES)
def test_rule_on_every_port(check, name):
    with ThreadPoolExecutor(len(DRIVERS)) as threads:
        results = {port: threads.submit(check, name, port) for port in DRIVERS}

    failed = {port: error for port, one in results.items() if (error := one.exception())}
    if failed:
        raise ExceptionGroup(f"{name}: fails on {', '.join(failed)}", [*failed.values()])
