"""Sets, reads and removes policies, and checks their effects."""

from typing import Any

from tests.differential.actions import Chance
from tests.differential.pulsar.session import Session, outcome
from tests.differential.pulsar.steps.registry import ACTIONS, action
from tests.differential.subject import Observation

COUNTS = (0, 5, 100_000, -1)
RATES = [
    {"dispatchThrottlingRateInMsg": rate, "dispatchThrottlingRateInByte": size}
    | {"ratePeriodInSecond": 1}
    for rate, size in ((1_000, -1), (-1, 1 << 20))
]
POLICIES = {
    # The name below a namespace: the name below a topic, and some values.
    "retention": (
        "retention",
        [
            {"retentionTimeInMinutes": minutes, "retentionSizeInMB": size}
            for minutes, size in ((60, 100), (-1, -1), (0, 0), (0, 5), (-2, 5))
        ],
    ),
    "messageTTL": (None, (0, 3_600, -1)),
    "deduplication": ("deduplicationEnabled", (True, False)),
    "maxProducersPerTopic": ("maxProducers", COUNTS),
    "maxConsumersPerTopic": ("maxConsumers", COUNTS),
    "maxConsumersPerSubscription": ("maxConsumersPerSubscription", COUNTS),
    "maxSubscriptionsPerTopic": ("maxSubscriptionsPerTopic", COUNTS),
    "maxUnackedMessagesPerConsumer": ("maxUnackedMessagesOnConsumer", COUNTS),
    "maxUnackedMessagesPerSubscription": ("maxUnackedMessagesOnSubscription", COUNTS),
    "dispatchRate": ("dispatchRate", RATES),
    "subscriptionDispatchRate": ("subscriptionDispatchRate", RATES),
    "subscriptionExpirationTime": (None, (0, 600, -1)),
    "autoSubscriptionCreation": (None, [{"allowAutoSubscriptionCreation": True}]),
    "delayedDelivery": (
        "delayedDelivery",
        [{"active": is_active, "tickTime": 1_000} for is_active in (True, False)],
    ),
    "inactiveTopicPolicies": (
        "inactiveTopicPolicies",
        [
            {"inactiveTopicDeleteMode": f"delete_when_{mode}", "deleteWhileInactive": deletes}
            | {"maxInactiveDurationSeconds": 86_400}
            for mode in ("no_subscriptions", "subscriptions_caught_up")
            for deletes in (True, False)
        ],
    ),
}
RESTRICTIONS = {
    "encryptionRequired": True,
    "autoSubscriptionCreation": {"allowAutoSubscriptionCreation": False},
    "autoTopicCreation": {"allowAutoTopicCreation": False},
    "maxProducersPerTopic": 1,
    "maxConsumersPerTopic": 1,
    "maxConsumersPerSubscription": 1,
    "maxSubscriptionsPerTopic": 1,
}


def _some_policy(chance: Chance) -> dict[str, Any]:
    name = chance.choice(list(POLICIES))
    name_at_topic, options = POLICIES[name]
    is_of_topic = bool(name_at_topic) and chance.rarely(0.5)
    name = name_at_topic if is_of_topic else name
    return {"name": name, "is_of_topic": is_of_topic, "value": chance.choice(options)}


@ACTIONS.add(_some_policy, 8)
async def try_policy(session: Session, name: str, is_of_topic: bool, value: Any) -> Observation:
    await session.request("PUT", f"persistent/{session.topic}")
    owner = f"persistent/{session.topic}" if is_of_topic else f"namespaces/{session.namespace}"
    path = f"{owner}/{name}"
    return {
        "set": await session.observe("POST", path, value),
        "read": await session.observe("GET", path),
        "remove": await session.observe("DELETE", path),
        "read_again": await session.observe("GET", path),
    }


@action(0.7, name=list(RESTRICTIONS))
async def restrict(session: Session, name: str) -> Observation:
    namespace = f"{session.namespace}{next(session.numbers)}"
    await session.require("PUT", f"namespaces/{namespace}")
    await session.require("POST", f"namespaces/{namespace}/{name}", RESTRICTIONS[name])
    topic = await session.new_topic(name=f"{namespace}/topic")
    await session.require("PUT", f"persistent/{topic}/subscription/s")
    attempts = {
        "encrypting_producer": session.producer(topic, is_encrypted=True).create(),
        "second_producer": session.producer(topic).create(),
        "consumer": session.consumer(topic, "Shared").subscribe(),
        "second_consumer": session.consumer(topic, "Shared").subscribe(),
        "new_subscription": session.consumer(topic, "Shared", name="new").subscribe(),
        "new_topic": session.producer(f"{namespace}/new", is_encrypted=True).create(),
    }
    if name == "encryptionRequired":  # the client retries after Pulsar's refusal
        del attempts["second_producer"]
    return {attempt: await outcome(call) for attempt, call in attempts.items()}
