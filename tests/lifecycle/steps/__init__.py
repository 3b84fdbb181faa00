"""The operations of applications and operators. Each acts through the SDK and updates the model."""

from tests.lifecycle.steps import (  # noqa: F401
    backlogs,
    compacting,
    consuming,
    credentials,
    gateway,
    inspecting,
    kafka,
    mqtt,
    operating,
    publishing,
    pulsar,
    queues,
    refusals,
    replication,
    rocketmq,
    schemas,
    topics,
    transactions,
)
from tests.lifecycle.steps.registry import STEPS, Step

__all__ = ["STEPS", "Step"]
