"""The commands between two namespaces, over SASL and TLS. The tests copy the records themselves.

`tests/interop/kafka_clients/test_migration.py` has Kafka and MirrorMaker.
"""

import asyncio
import time
from contextlib import closing
from functools import wraps

import pytest
from confluent_kafka import Consumer, Producer
from typer.testing import CliRunner

from magnetar.cli.from_kafka import move
from magnetar.cli.from_kafka.cluster import Cluster, Commit, Partition
from magnetar.cli.from_kafka.commands import app
from magnetar.cli.from_kafka.configs import DURING_COPY, differences
from tests.broker.access.conftest import made
from tests.broker.access.guarded import access, prepare
from tests.broker.protocols.kafka.conftest import KAFKA
from tests.broker.protocols.kafka.secured import SALES, password
from tests.certificates import Authority

__all__ = ["made"]
pytestmark = pytest.mark.extended

FIRST = Partition("t", 0)
SECOND = Partition("t", 1)
WAIT_S = 60
AN_HOUR_AGO_MS = int(time.time() * 1000) - 3_600_000


class Side(Cluster):
    def __init__(self, name, namespace, node, trusted, folder):
        self.settings = {
            "bootstrap.servers": str(node.kafka_address),
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": trusted,
            "sasl.mechanism": "PLAIN",
            "sasl.username": f"{namespace}/root",
            "sasl.password": password("root"),
        }
        self.file = folder / f"{name}.properties"
        self.file.write_text("".join(f"{key}={value}\n" for key, value in self.settings.items()))
        self.options = f"--{name}={node.kafka_address}", f"--{name}-config={self.file}"
        super().__init__(name, str(node.kafka_address), self.settings)

    def write(self, values, producer=None):
        if producer is None:
            producer = Producer(self.settings | {"message.max.bytes": 4_000_000})
        for value in values:
            producer.produce("t", value, key=value[:1], partition=0, timestamp=AN_HOUR_AGO_MS)
        assert producer.flush(WAIT_S) == 0


@pytest.fixture
async def sides(made, tmp_path, monkeypatch):
    monkeypatch.setattr(move, "QUIET_S", 0)
    monkeypatch.chdir(tmp_path)
    async with made.broker("b0", access=access()) as node:
        await prepare(node)
    tls = Authority(tmp_path).issue("b")
    async with made.broker("b1", access=access(), tls=tls, **KAFKA) as node:
        opened = [
            await asyncio.to_thread(Side, name, namespace, node, tls.trust_certs, tmp_path)
            for name, namespace in (("kafka", SALES), ("magnetar", "public/default"))
        ]
        yield opened
        for side in opened:
            await asyncio.to_thread(side.close)


def in_thread(test):
    @wraps(test)
    async def threaded(**fixtures):
        await asyncio.to_thread(test, **fixtures)

    return threaded


def run(sides, words: str, status: int = 0) -> str:
    result = CliRunner().invoke(app, [*words.split(), "t", *sides[0].options, *sides[1].options])
    output = f"{result.output}{result.exception!r}"
    assert result.exit_code == status, output
    return output


def prepared(sides, configs):
    sides[0].create("t", 2, configs)
    sides[0].write("abc")
    sides[0].commit("billing", {FIRST: Commit(2, "its note")})
    run(sides, "prepare")
    return sides


def refused(sides, options: str = "") -> str:
    output = run(sides, f"finish {options}", status=1)
    assert not sides[1].commits("billing")
    assert not differences(sides[1].topic("t").configs, DURING_COPY)
    return output


@in_thread
def test_only_a_complete_copy_gets_the_offsets_and_configs(sides):
    old, new = prepared(sides, {"retention.ms": "7776000000"})
    large = "d" * 2_000_000
    old.write([large])
    assert "MirrorMaker runs" in run(sides, "check --wait-s 0 --state state", status=1)
    new.write("aabc")
    assert "max.request.size" in refused(sides, "--allow-duplicates --state state")
    new.write([large])
    assert "too many records, by 1:" in refused(sides, "--state state")
    assert "check --group" in refused(sides, "--allow-duplicates --group biling")

    for _ in range(2):
        run(sides, "finish --allow-duplicates --state state")

    assert new.commits("billing") == {FIRST: Commit(3, "its note"), SECOND: Commit(0)}
    assert new.topic("t").configs["retention.ms"].value == "7776000000"
    assert "has records in Magnetar already" in run(sides, "prepare", status=1)


@in_thread
def test_nothing_is_set_while_an_application_runs(sides, monkeypatch):
    old, new = prepared(sides, {})
    new.write("abc")
    producer = Producer(old.settings | {"transactional.id": "shop"})
    producer.init_transactions(WAIT_S)
    producer.begin_transaction()
    old.write("x", producer)
    options = {"group.id": "billing", "enable.auto.commit": False}
    with closing(Consumer(old.settings | options)) as member:
        member.subscribe(["t"])
        assert member.poll(WAIT_S).value() == b"c"
        run(sides, "check")
        output = refused(sides)
    assert "an open transaction" in output
    assert "has members in Kafka" in output
    producer.abort_transaction(WAIT_S)

    def translate_beside_applications(*_):
        old.write("d")
        old.commit("billing", {FIRST: Commit(3)})
        return 0

    monkeypatch.setattr(move, "translate", translate_beside_applications)
    output = refused(sides)
    assert "is still written in Kafka" in output
    assert "still commits in Kafka" in output


@in_thread
def test_a_replaced_value_is_a_problem_unless_its_successor_is_new(sides, monkeypatch):
    old, new = prepared(sides, {"cleanup.policy": "compact"})
    new.write("abc")
    read = Cluster.read
    successors = ["a2"]

    def read_compacted(cluster, partition, start, end):
        if cluster.name != "Kafka":
            return read(cluster, partition, start, end)
        if successors:
            old.write([successors.pop()])
        return (record for record in read(cluster, partition, start, end) if record.key != b"a")

    monkeypatch.setattr(Cluster, "read", read_compacted)

    assert "the next check compares" in run(sides, "check")
    assert "latest record is not Kafka's" in refused(sides)


@in_thread
def test_retention_may_not_delete_what_kafka_still_has(sides):
    _, new = prepared(sides, {"retention.ms": "1800000"})
    new.write("abc")
    unlimited = "--topic-config retention.ms=-1"

    assert "retention.ms=1800000 could delete" in refused(sides)
    assert "bytes=5 could" in refused(sides, f"{unlimited} --topic-config retention.bytes=5")
    run(sides, f"finish {unlimited}")


@in_thread
def test_mistakes_are_found_before_the_copy(sides):
    old, new = sides
    assert "Kafka has no topic t" in run(sides, "prepare", status=1)
    old.create("t", 2, {})
    tiered = "prepare --topic-config remote.storage.enable=true"
    assert "no object store" in run(sides, tiered, status=1)
    assert "Magnetar has no topic t" in run(sides, "check", status=1)
    new.create("t", 1, {})
    assert "2 in Kafka and 1 in Magnetar" in run(sides, "prepare", status=1)
    new.file.write_text(old.file.read_text())
    assert "the same cluster" in run(sides, "prepare", status=1)
    new.file.write_text(f"{old.file.read_text()}sasl.password=token:wrong")
    assert "SASL authentication error" in run(sides, "prepare", status=1)
