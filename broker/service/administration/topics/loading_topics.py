"""Finds the topics that a list would miss, because they are neither loaded nor unloaded."""

from collections.abc import Callable
from typing import Final

from broker.cluster.ownership.topic_registry import TopicRegistry
from broker.topic.feature import TopicFeature

LOAD_WAIT_S: Final = 1.0
STILL_LOADING: Final = "it is loading or unloading some topics"


async def loading_or_closing(
    registry: TopicRegistry, feature: type[TopicFeature], is_wanted: Callable[[str], bool]
) -> list[str]:
    """Wait briefly for loads, and return the wanted topics whose `feature` cannot be read now.

    Call it right after `StoredStates.unloaded`, which omits a topic once a broker has claimed it.
    """
    closing = [x.name for x in registry.all() if x.closing and x.features.get(feature)]
    return [*filter(is_wanted, closing), *await registry.wait_for_loads(is_wanted, LOAD_WAIT_S)]
