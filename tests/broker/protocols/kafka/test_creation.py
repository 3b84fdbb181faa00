"""A topic has its configs from its first moment, whatever happens to its creation."""

import pytest

from broker.cluster.catalog.topic_catalog import TopicCatalog
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import topics
from magnetar.errors import ConnectionLoss
from tests.broker.protocols.kafka.raw import connected

COMPACT = {"cleanup.policy": "compact", "segment.ms": "60000"}
SHORT = {"retention.ms": "60000", "retention.bytes": "1000000"}
PAIRS = [(COMPACT, SHORT), (SHORT, COMPACT), (COMPACT, COMPACT), (COMPACT, {}), (SHORT, {})]


@pytest.fixture
def intercept(monkeypatch):
    """Passes the catalog's next creation to a function, instead of running it."""
    original = TopicCatalog.create_topic

    def install(instead) -> None:
        async def create_topic(*arguments) -> None:
            monkeypatch.setattr(TopicCatalog, "create_topic", original)
            await instead(lambda: original(*arguments))

        monkeypatch.setattr(TopicCatalog, "create_topic", create_topic)

    return install


async def state_of(raw, sdk, topic: str) -> tuple[dict, dict]:
    """Return the topic's configs, and the policies that are set for it."""
    request = topics.DescribeConfigsRequest([topics.WantedConfigs(2, topic)])
    [found] = (await raw.call(request)).resources
    return {x.name: x.value for x in found.configs}, dict(await sdk.admin.policies.get(topic=topic))


async def usual_state(raw, sdk, configs: dict) -> tuple[dict, dict]:
    assert not (await raw.create("usual", configs=configs)).error
    return await state_of(raw, sdk, "usual")


async def test_a_topic_has_its_configs_if_its_broker_fails_after_creating_it(raw, sdk, intercept):
    async def fail_after(create) -> None:
        await create()
        raise ConnectionLoss("the response was lost")

    intercept(fail_after)

    assert (await raw.create("new", configs=COMPACT)).error

    assert (await raw.create("new", configs=SHORT)).error == KafkaCode.TOPIC_ALREADY_EXISTS
    assert await state_of(raw, sdk, "new") == await usual_state(raw, sdk, COMPACT)


@pytest.mark.parametrize(("first", "second"), PAIRS)
async def test_a_creation_replaces_the_configs_of_one_that_failed(
    raw, sdk, intercept, first, second
):
    async def fail(_create) -> None:
        raise ConnectionLoss("the request was lost")

    intercept(fail)
    assert (await raw.create("new", configs=first)).error

    assert not (await raw.create("new", configs=second)).error

    assert await state_of(raw, sdk, "new") == await usual_state(raw, sdk, second)


@pytest.mark.parametrize(("first", "second"), PAIRS)
async def test_of_two_creations_the_successful_one_sets_the_configs(
    node, raw, sdk, intercept, first, second
):
    async def be_overtaken(create) -> None:
        async with connected(node.kafka_address) as other:
            assert not (await other.create("new", configs=second)).error
        await create()

    intercept(be_overtaken)

    assert (await raw.create("new", configs=first)).error == KafkaCode.TOPIC_ALREADY_EXISTS

    assert await state_of(raw, sdk, "new") == await usual_state(raw, sdk, second)


async def test_a_creation_that_the_sdk_overtakes_leaves_no_configs(raw, sdk, intercept):
    async def be_overtaken(create) -> None:
        await sdk.admin.topics.create("new", 1)
        await create()

    intercept(be_overtaken)

    assert (await raw.create("new", configs=SHORT)).error == KafkaCode.TOPIC_ALREADY_EXISTS

    assert not await sdk.admin.policies.get(topic="new")


@pytest.mark.parametrize("preset", [{}, {"retention_minutes": 5}])
async def test_a_refused_creation_changes_no_policy(raw, sdk, preset):
    await sdk.admin.policies.set({"max_topics_per_namespace": 1}, namespace="public/default")
    if preset:
        await sdk.admin.policies.set(preset, topic="new")

    assert (await raw.create("new", configs=COMPACT)).error

    assert await sdk.admin.policies.get(topic="new") == preset


async def test_a_misspelled_config_is_refused_with_the_nearest_name(raw):
    result = await raw.create("new", 1, {"retention.mss": "1"})

    assert result.message == "unknown topic config 'retention.mss'; did you mean retention.ms?"
