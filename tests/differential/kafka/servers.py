"""One Kafka node with logins, ACLs and short timers."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.peers.servers import kafka, run_tool, start_server, wait_for_port, write_properties
from bench.peers.servers.java import java
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK, free_port
from tests.differential.standalone import SUPERUSER
from tests.differential.subject import Server

SECURITY = "org.apache.kafka.common.security"
SHORT_TIMERS = {
    "controller.quorum.append.linger.ms": 1,
    "group.coordinator.append.linger.ms": 0,
    "group.initial.rebalance.delay.ms": 0,
    "group.consumer.assignment.interval.ms": 0,
    "group.share.assignment.interval.ms": 0,
    "log.cleaner.backoff.ms": 500,
    "log.initial.task.delay.ms": 0,
    "log.retention.check.interval.ms": 500,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 500,
}
OUR_DEFAULTS = {
    "group.min.session.timeout.ms": 1_000,
    "group.share.max.record.lock.duration.ms": 3_600_000,
    "group.share.max.session.timeout.ms": 1_800_000,
    "log.message.timestamp.after.max.ms": (1 << 63) - 1,
    "message.max.bytes": 5_242_752,
}
"""The defaults that `accepted.toml` lists as different, and that would change what is stored."""
ONE_NODE = {
    "offsets.topic.num.partitions": 1,
    "offsets.topic.replication.factor": 1,
    "share.coordinator.state.topic.min.isr": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "share.coordinator.state.topic.replication.factor": 1,
    "transaction.state.log.min.isr": 1,
    "transaction.state.log.num.partitions": 1,
    "transaction.state.log.replication.factor": 1,
}


@contextmanager
def running_kafka(folder: Path) -> Iterator[Server]:
    folder.mkdir()
    port, controller = free_port(), free_port()
    login = f'username="{SUPERUSER}" password="sesame" user_{SUPERUSER}="sesame"'
    listener = "listener.name.sasl_plaintext"
    plain = f"{SECURITY}.plain.PlainLoginModule required {login};"
    scram = f"{SECURITY}.scram.ScramLoginModule required;"
    values = {
        "process.roles": "broker,controller",
        "node.id": 1,
        "controller.quorum.voters": f"1@{LOOPBACK}:{controller}",
        "controller.listener.names": "CONTROLLER",
        "listeners": f"SASL_PLAINTEXT://{LOOPBACK}:{port},CONTROLLER://{LOOPBACK}:{controller}",
        "listener.security.protocol.map": "SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name": "SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
        "sasl.mechanism.inter.broker.protocol": "PLAIN",
        f"{listener}.plain.sasl.jaas.config": plain,
        f"{listener}.scram-sha-256.sasl.jaas.config": scram,
        f"{listener}.scram-sha-512.sasl.jaas.config": scram,
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": f"User:{SUPERUSER};User:ANONYMOUS",  # the controller's port has no login
        "log.dirs": folder / "data",
    }
    settings = write_properties(
        folder / "server.properties", values | SHORT_TIMERS | OUR_DEFAULTS | ONE_NODE
    )
    # Optimizing compilation would cost more time than it saves.
    command = java(folder, kafka.download_server(), "1g", "-XX:TieredStopAtLevel=1")
    run_tool(
        [*command, "kafka.tools.StorageTool", "format", "-t", kafka.CLUSTER_ID, "-c", settings]
    )
    with ExitStack() as stack:
        child = start_server(stack, folder / "kafka.log", [*command, "kafka.Kafka", settings])
        wait_for_port(child, port)
        yield Server(Address(LOOPBACK, port), SUPERUSER, "sesame", is_reference=True)
