"""The operations of applications and operators. Each acts through the SDK and updates the model."""

from tests.lifecycle.steps import (  # noqa: F401
    aborting,
    backing_up,
    backlogs,
    compacting,
    consuming,
    credentials,
    defaults,
    expiring,
    following,
    gateway,
    inspecting,
    kafka,
    mqtt,
    mqtt_exchange,
    offloading,
    operating,
    publishing,
    pulsar,
    queues,
    refusals,
    replication,
    restoring,
    restoring_topics,
    retaining,
    rocketmq,
    schemas,
    skipping,
    topics,
    transactions,
    undecided,
    users,
    waiting,
)
from tests.lifecycle.steps.registry import STEPS, Step

__all__ = ["STEPS", "Step"]
