"""Sets and reads the configs of topics."""

from broker.protocols.kafka.messages import topics
from tests.differential.kafka.steps.registry import action

TOPIC = 2
DAY_MS = 86_400_000
HARMLESS = {
    "cleanup.policy": ("delete", "compact", "compact,delete", "delete,compact", ""),
    "compression.type": ("producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"),
    "delete.retention.ms": ("0", "+1000", " 007"),
    "max.decompressed.message.bytes": ("1000", "1000000"),
    "max.message.bytes": ("500", "2000", "100000", "20971520"),
    "message.timestamp.after.max.ms": ("600000", str(3 * DAY_MS)),
    "message.timestamp.before.max.ms": ("600000", str(3 * DAY_MS)),
    "message.timestamp.type": ("CreateTime", "LogAppendTime"),
    "min.cleanable.dirty.ratio": ("1", ".50", "1e-4", "0.00025d"),
    "min.compaction.lag.ms": ("0", "60000"),
    "min.insync.replicas": ("1", "2"),
    "preallocate": ("TRUE", "false"),
    "retention.bytes": ("-1", "-3", "1073741824"),
    "retention.ms": ("-1", str(30 * DAY_MS + 1)),
}
"""Values that start no cleanup during a run, whose time nobody could compare."""
NAMES = (
    *HARMLESS,
    *(f"compression.{codec}.level" for codec in ("gzip", "lz4", "zstd")),
    *(f"{side}.replication.throttled.replicas" for side in ("leader", "follower")),
    *(
        f"{start}.{unit}"
        for start in ("local.retention", "remote.copy.lag")
        for unit in ("ms", "bytes")
    ),
    *(f"segment.{end}" for end in ("bytes", "ms", "index.bytes", "jitter.ms")),
    "errors.deadletterqueue.group.enable",
    "file.delete.delay.ms",
    "flush.messages",
    "flush.ms",
    "index.interval.bytes",
    "max.compaction.lag.ms",
    "remote.log.copy.disable",
    "remote.log.delete.on.disable",
    "remote.storage.enable",
    "unclean.leader.election.enable",
)
NUMBERS = (-3, -2, -1, 0, 1, 4, 9, 10, 17, 23, 1000, 1 << 20, (1 << 31) - 1, 1 << 31, (1 << 63) - 1)
ODD_VALUES = (
    *map(str, (*NUMBERS, 1 << 63)),
    *("", " ", " 7 ", "+5", "007", "-0", "1e3", "0x10", "1_000", "1,000", "1000ms", None),
    *("true", "false", "False", " TRUE", "yes"),
    *("0.5", "1.00", "1.0E-4", ".5", "5.", "0.5d", "1.5", "-0.1", "NaN", "Infinity"),
    *("delete,compact", " compact , delete", "compact,compact", "Compact", "delete,", "none"),
    *("gzip", "GZIP", "createtime", "*", "0:1", "0:1,1:2", "0:1, 1:2", "0:", "*,0:1"),
)


def harmless_configs(chance) -> dict[str, str]:
    names = chance.sample([*HARMLESS], chance.choice((0, 0, 1, 2)))
    return {name: chance.choice(HARMLESS[name]) for name in names}


def listed(configs) -> list[topics.Config]:
    return [topics.Config(*one) for one in configs.items()]


async def described(session, topic, keys=None, with_synonyms=False, version=None):
    wanted = topics.WantedConfigs(TOPIC, session.name(topic), keys)
    response = await session.call(topics.DescribeConfigsRequest([wanted], with_synonyms), version)
    return session.seen(response.resources[0], "name") | {
        "configs": session.seen(response.resources[0].configs) or {}
    }


async def alter(session, topic, changes, only_check=False, version=None):
    """Apply changes, which are each a name, one of Kafka's operations and a value."""
    given = topics.ConfigChanges(
        TOPIC, session.name(topic), [topics.ConfigChange(*x) for x in changes]
    )
    request = topics.IncrementalAlterConfigsRequest([given], only_check)
    return session.seen((await session.change(request, version)).resources[0])


def _changes(chance) -> list:
    name = chance.choice([*HARMLESS])
    value = chance.choice(HARMLESS[name])
    if name == "cleanup.policy" and chance.rarely(0.6):
        return [[name, chance.choice((2, 3)), value]]
    return chance.usually(
        [[name, chance.choice((0, 0, 0, 1)), value]],
        [[name, 0, value]] * 2,
        [[name, 2, value]],
        [[name, 0, None]],
        [[name, 0, value], ["no.such.config", 0, "1"]],
        [["no.such.config", 1, None]],
        [],
    )


@action(
    lambda chance: {
        "topic": chance.topic(),
        "changes": _changes(chance),
        "only_check": chance.rarely(),
        "version": chance.version(topics.IncrementalAlterConfigsRequest),
    },
    2,
)
async def change_configs(session, topic, changes, only_check=False, version=None):
    seen = await alter(session, topic, changes, only_check, version)
    return seen | {"then": await described(session, topic, [one[0] for one in changes] or ["-"])}


@action(
    lambda chance: {
        "topic": chance.topic(),
        "configs": chance.usually(harmless_configs(chance), {"retention.ms": None}),
        "only_check": chance.rarely(),
        "version": chance.version(topics.AlterConfigsRequest),
    }
)
async def replace_configs(session, topic, configs, only_check=False, version=None):
    given = topics.NewConfigs(TOPIC, session.name(topic), listed(configs))
    response = await session.change(topics.AlterConfigsRequest([given], only_check), version)
    return session.seen(response.resources[0]) | {
        "then": await described(session, topic, [*HARMLESS])
    }


@action(
    lambda chance: {
        "topic": chance.topic(),
        "keys": chance.choice((None, [], chance.sample(NAMES, 2), ["no.such.config"])),
        "with_synonyms": chance.rarely(0.3),
        "version": chance.version(topics.DescribeConfigsRequest),
    }
)
async def describe_configs(session, topic, keys=None, with_synonyms=False, version=None):
    return await described(session, topic, keys, with_synonyms, version)


@action(
    lambda chance: {
        "name": chance.choice(NAMES),
        "values": chance.sample(ODD_VALUES, 12),
        "others": {chance.choice(NAMES): str(chance.choice(NUMBERS))} if chance.rarely(0.3) else {},
    },
    4,
)
async def try_values(session, name, values, others=None):
    """Validate a new topic with each value of a config. Return the error or the stored value."""
    found = {}
    for value in values:
        new = topics.NewTopic(
            session.name("tried"), 1, configs=listed((others or {}) | {name: value})
        )
        (result,) = (await session.ask(topics.CreateTopicsRequest([new], 30_000, True))).topics
        stored = [one.value for one in result.configs if one.name == name]
        found[repr(value)] = session.seen(result).get("error") or stored
    return {name: found}
