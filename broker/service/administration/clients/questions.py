"""Translates between a question about access and the checks that a real request passes."""

from typing import Final, NamedTuple

from broker.access.rules import CONSUME, LOOKUP, PRODUCE, Resource
from broker.api.internal_topics import EXCHANGE_PREFIX
from broker.features.queues.requests import exchange_resource, publish_resource, queue_resource
from magnetar.abridge import quoted
from magnetar.admin.access_values import ACTIONS, AccessQuestion
from tenants.pattern_permissions import WRITE

ADMINISTER: Final = "permissions.set"
_ON_QUEUES: Final = {"consume-queue": CONSUME, "configure-queue": "queues.declare"}
_ON_EXCHANGES: Final = {
    "publish-exchange": PRODUCE,
    "configure-exchange": "exchanges.declare",
    "bind-exchange": "exchanges.bind",
}
_ON_TOPICS: Final = {"publish": PRODUCE, "consume": CONSUME, "look-up": LOOKUP}


class Check(NamedTuple):
    """An operation on a resource, and the words for it."""

    request: str
    operation: str
    resource: Resource


def in_words(question: AccessQuestion) -> str:
    """Describe a resolved question, such as "publish to the topic 'shop/sales/orders'"."""
    words = f"{ACTIONS[question.action]} {quoted(question.name.removeprefix('persistent://'))}"
    if question.subscription:
        words += f" with the subscription {quoted(question.subscription)}"
    return words


def checks_of(question: AccessQuestion) -> list[Check]:
    """Return the checks for a resolved question. `MqttRequests.decide` has those of MQTT."""
    action, name, namespace = question.action, question.name, question.namespace
    words, whole = in_words(question), Resource.named(namespace=namespace)
    if action in _ON_TOPICS:
        topic = Resource.named(topic=name, subscription=question.subscription)
        checks = [Check(words, _ON_TOPICS[action], topic)]
        if question.group:
            checks += checks_of(AccessQuestion("join-group", question.group, namespace))
        return checks
    if action in _ON_QUEUES:
        return [Check(words, _ON_QUEUES[action], queue_resource(namespace, name))]
    if action in _ON_EXCHANGES:
        return [Check(words, _ON_EXCHANGES[action], exchange_resource(namespace, name))]
    match action:
        case "join-group":
            return [Check(words, CONSUME, whole.with_group(name))]
        case "transact":
            return [Check(words, PRODUCE, whole.with_transactional_id(name))]
        case "publish-queue":
            return [Check(words, PRODUCE, publish_resource(namespace, name))]
        case "bind-queue":
            return [Check(words, CONSUME, queue_resource(namespace, name).matched_by(WRITE))]
    return [Check(words, ADMINISTER, Resource(name))]


def question_of(operation: str, resource: Resource) -> AccessQuestion | None:
    """Return the question about a refused request, or None if there is none."""
    namespace, local = f"{resource.tenant}/{resource.namespace}", resource.topic.rpartition("/")[2]
    if resource.group:
        return AccessQuestion("join-group", resource.group, namespace)
    if resource.transactional_id:
        return AccessQuestion("transact", resource.transactional_id, namespace)
    if not resource.topic:
        return None
    name, actions, subscription = resource.routing_name, _ON_QUEUES, ""
    if not name:
        name, actions = resource.topic, _ON_TOPICS
        is_named = operation == CONSUME and not resource.is_fixed_subscription
        subscription = resource.subscription if is_named else ""
    elif local.startswith(EXCHANGE_PREFIX):
        actions = _ON_EXCHANGES
    elif operation == PRODUCE:
        name, actions = local, {"publish-queue": PRODUCE}
    elif resource.pattern_kind == WRITE:
        actions = {"bind-queue": CONSUME}
    action = next((one for one, needed in actions.items() if needed == operation), None)
    return None if action is None else AccessQuestion(action, name, namespace, subscription)
