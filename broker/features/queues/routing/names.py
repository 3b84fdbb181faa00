"""Maps the names of queues and exchanges, which may have any character, to topics."""

from collections.abc import Iterable, Mapping
from urllib.parse import unquote

from broker.api.internal_topics import (
    EXCHANGE_PREFIX,
    TEMPORARY_PREFIX,
    TOPOLOGY_TOPIC,
    is_temporary_queue,
)
from broker.features.queues.routing.values import DELAYED_PREFIX, Queue
from magnetar.mqtt_filters import DEFAULT_TOPIC
from magnetar.topic import TopicName
from tenants.queue_names import SHORTENED, escaped, fitted


def topology_topic(namespace: str) -> TopicName:
    """Return the internal topic that stores a namespace's exchanges, queues and bindings."""
    return _topic(namespace, TOPOLOGY_TOPIC)


def mqtt_topic(namespace: str) -> TopicName:
    """Return the topic whose MQTT sessions can be joined to `amq.topic`."""
    return _topic(namespace, DEFAULT_TOPIC)


def exchange_topic(namespace: str, name: str) -> TopicName:
    """Return the topic by which grants name an exchange. It stores any delayed messages."""
    return _topic(namespace, EXCHANGE_PREFIX + escaped(name))


def named_topic(namespace: str, name: str) -> TopicName:
    """Return the topic by which grants name a queue. It stores the queue unless it is in memory."""
    if name.startswith(DELAYED_PREFIX):
        return exchange_topic(namespace, name.removeprefix(DELAYED_PREFIX))
    return _topic(namespace, escaped(name))


def queue_topic(namespace: str, queue: Queue) -> TopicName:
    """Return the topic with a queue's messages. It is non-persistent for a queue in memory."""
    if not queue.incarnation:
        return named_topic(namespace, queue.name)
    local = f"{TEMPORARY_PREFIX}{queue.incarnation}-{queue.generation}-{escaped(queue.name)}"
    return _topic(namespace, local, persistent=False)


def queue_name(topic: TopicName) -> str:
    """Return the only name that a queue with this topic can have, unless it was shortened."""
    local = topic.local
    if local.startswith(TEMPORARY_PREFIX):
        local = local.removeprefix(TEMPORARY_PREFIX).split("-", 2)[-1]
    return unquote(local)


def queue_with_topic(topic: TopicName, queues: Mapping[str, Queue]) -> Queue | None:
    """Return the queue whose messages a topic stores. `queues` are its namespace's, by name."""
    namespace = f"{topic.tenant}/{topic.namespace}"
    candidates = [queues.get(queue_name(topic))]
    if SHORTENED in topic.local and is_temporary_queue(topic):
        generation = int(topic.local.split("-")[2])
        candidates = [queue for queue in queues.values() if queue.generation == generation]
    return next(
        (queue for queue in candidates if queue and queue_topic(namespace, queue) == topic), None
    )


def delayed_topics(namespace: str, queues: Iterable[Queue]) -> set[str]:
    """Return the full names of the topics that hold the messages of delayed exchanges."""
    return {queue_topic(namespace, one).full for one in queues if one.holds_delayed}


def _topic(namespace: str, local: str, *, persistent: bool = True) -> TopicName:
    tenant, _, name = namespace.partition("/")
    return TopicName(persistent, tenant, name, fitted(local))
