"""Clients with their default settings produce and consume in groups, and Kafka's tools work."""

import re
import sys

import pytest

from tests.interop.kafka_clients.tools import run, tool, topic

__all__ = ["tool", "topic"]

pytestmark = pytest.mark.timeout(600)

COUNT = 100
LINES = [str(number) for number in range(COUNT)]
KAFKAJS = """
const [servers, topic, count] = process.argv.slice(1)
const { Kafka, logLevel } = require("kafkajs")
const kafka = new Kafka({ brokers: servers.split(","), logLevel: logLevel.NOTHING })
const producer = kafka.producer(), consumer = kafka.consumer({ groupId: topic })
let left = Number(count)
async function main() {
  await producer.connect()
  const messages = Array.from({ length: left }, (_, n) => ({ key: `${n}`, value: `${n}` }))
  await producer.send({ topic, messages })
  await producer.disconnect()
  await consumer.connect()
  await consumer.subscribe({ topic, fromBeginning: true })
  await consumer.run({ eachMessage: async ({ message }) => {
    console.log(message.value.toString())
    if (!--left) setTimeout(() => consumer.disconnect(), 100)
  } })
}
main()
"""
KAFKAJS_ABORTS = """
const [servers, topic] = process.argv.slice(1)
const { Kafka, logLevel } = require("kafkajs")
const kafka = new Kafka({ brokers: servers.split(","), logLevel: logLevel.NOTHING })
const producer = kafka.producer({ transactionalId: topic, maxInFlightRequests: 1 })
const consumer = kafka.consumer({ groupId: topic, maxBytesPerPartition: 1, maxWaitTimeInMs: 100 })
async function main() {
  await producer.connect()
  for (const value of ["aborted", "kept", "aborted"]) {
    const transaction = await producer.transaction()
    await transaction.send({ topic, messages: [{ value, partition: 0 }, { value, partition: 0 }] })
    await (value == "kept" ? transaction.commit() : transaction.abort())
  }
  await producer.disconnect()
  await consumer.connect()
  await consumer.subscribe({ topic, fromBeginning: true })
  consumer.on(consumer.events.END_BATCH_PROCESS, ({ payload }) => {
    if (payload.offsetLag == "0") setTimeout(() => consumer.disconnect(), 100)
  })
  await consumer.run({ eachMessage: async ({ message }) => console.log(`${message.value}`) })
}
main()
"""
AIOKAFKA = """
import asyncio, sys
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer

async def main(servers, topic, count):
    async with AIOKafkaProducer(bootstrap_servers=servers) as producer:
        for number in range(int(count)):
            await producer.send(topic, b"%d" % number, b"%d" % number)
    options = {"group_id": topic, "auto_offset_reset": "earliest"}
    async with AIOKafkaConsumer(topic, bootstrap_servers=servers, **options) as consumer:
        for _ in range(int(count)):
            print((await consumer.getone()).value.decode())

asyncio.run(main(*sys.argv[1:]))
"""


def lags(tool, group: str) -> list[int]:
    rows = tool("consumer.group.ConsumerGroupCommand", f"--describe --group {group}").splitlines()
    return [int(lag) for row in rows if row.startswith(group) and (lag := row.split()[5]) != "-"]


@pytest.mark.parametrize(
    "program",
    [("node", "-e", KAFKAJS), (sys.executable, "-c", AIOKAFKA)],
    ids=["kafkajs", "aiokafka"],
)
def test_a_program_reads_what_it_wrote_and_commits(servers, tool, topic, program):
    assert sorted(run(*program, servers, topic, str(COUNT)).split(), key=int) == LINES
    assert set(lags(tool, topic)) == {0}


def test_kafkajs_passes_aborted_batches(servers, topic):
    assert run("node", "-e", KAFKAJS_ABORTS, servers, topic).split() == ["kept", "kept"]


def test_kcat(servers, topic):
    run("kcat", "-b", servers, "-P", "-t", topic, "-z", "lz4", given="\n".join(LINES))

    read = run("kcat", "-b", servers, "-G", topic, "-o", "beginning", "-c", str(COUNT), topic)

    assert sorted(read.split(), key=int) == LINES


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_the_java_client_and_the_tool_for_groups(tool, topic, protocol):
    tool("ConsoleProducer", f"--topic {topic} --compression-codec snappy", "\n".join(LINES))
    consume = f"--topic {topic} --group {topic} --from-beginning --max-messages {COUNT}"
    consume += f" --command-property group.protocol={protocol}"

    read = tool("consumer.ConsoleConsumer", consume)

    assert sorted(filter(str.isdigit, read.split()), key=int) == LINES
    groups = "consumer.group.ConsumerGroupCommand"
    assert sum(lags(tool, topic)) == 0 and topic in tool(groups, "--list")
    tool(
        groups,
        f"--reset-offsets --group {topic} --all-topics"
        " --to-datetime 2020-01-01T00:00:00.000 --execute",
    )
    assert sum(lags(tool, topic)) == COUNT
    assert "successful" in tool(groups, f"--delete --group {topic}")


def test_the_tools_for_topics_and_configs(tool, topic):
    configs = f"--entity-type topics --entity-name {topic}"
    tool("TopicCommand", f"--create --topic {topic} --partitions 2 --config retention.ms=5000")
    tool("TopicCommand", f"--alter --topic {topic} --partitions 3")
    tool("ConfigCommand", f"{configs} --alter --add-config cleanup.policy=compact")

    described = tool("TopicCommand", f"--describe --topic {topic}")

    assert "PartitionCount: 3" in described and len(re.findall(r"Leader: \d+", described)) == 3
    own = re.findall(
        r"^ +(\S+=\S+) sensitive", tool("ConfigCommand", f"{configs} --describe"), re.M
    )
    assert sorted(own) == ["cleanup.policy=compact", "retention.ms=5000"]
    tool("TopicCommand", f"--delete --topic {topic}")
    assert topic not in tool("TopicCommand", "--list")
