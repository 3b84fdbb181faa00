"""Result types of searches, traces and diagnoses.

The field names must match those in `admin.proto`, because the `codec` module copies fields by name.
"""

from dataclasses import dataclass

from magnetar.admin.topic_values import StoredMessage
from magnetar.admin.values import BookieInfo
from magnetar.message_id import MessageId


@dataclass(frozen=True, slots=True)
class SearchPage:
    """The matches of one step of a search, and the progress of the whole search.

    Attributes:
        messages: The matches, with whole payloads. There may be none although the search continues.
        next_page: The `page` argument that resumes the search after this page. Empty at the end.
        scanned_messages: The number of messages examined so far.
        total_messages: The number of messages to examine. It is an estimate until the search ends.
        not_json_messages: The number of messages so far that did not match because the expression
            reads `body` and their payload is not JSON.
        warnings: Descriptions of messages that this step could not search.
    """

    messages: tuple[StoredMessage, ...]
    next_page: str = ""
    scanned_messages: int = 0
    total_messages: int = 0
    not_json_messages: int = 0
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class PeerTrace:
    """Whether a message has reached another cluster.

    Attributes:
        cluster: The other cluster's name.
        state: `"confirmed"` if that cluster has stored the message, `"waiting"` if not yet,
            `"origin"` if the message was published there, `"sent_by_origin"` if a third cluster
            sends it, or `"unknown"`.
        reason: Why the message waits, or why the state is unknown.
    """

    cluster: str
    state: str
    reason: str = ""


@dataclass(frozen=True, slots=True)
class SubscriptionTrace:
    """The state of a message in one subscription, Kafka group, MQTT session or queue.

    Attributes:
        name: Its name. That of a session is the client id, or the filter of a shared subscription.
        state: `"waiting"` for its first delivery, `"held"` by a consumer, `"failed"` and waiting
            for redelivery, or `"dead_lettering"`. Once it is out of the backlog:
            `"acknowledged"`, `"dead_lettered"`, `"rejected"`, `"filtered"`, `"skipped"`,
            `"cleared"`, `"expired"`, `"reset"` or `"before_start"`. The state is `"unknown"` if
            `reason` says why it cannot be known.
        member: The member of a broadcast group, or empty.
        consumer: The name of the consumer that holds the message.
        failures: The number of failed deliveries. An acknowledgement resets it.
        reason: The reason that the consumer gave for the last failure, or a note on the state.
        redeliver_at_ms: The end of the redelivery delay, in milliseconds since the epoch, or 0.
        dead_letter_topic: The subscription's dead-letter topic.
        dead_letter_id: The id of the message's copy in that topic, or None.
        kind: `"group"`, `"mqtt_session"` or `"queue"`. Empty for an ordinary subscription.
        topic: The topic of the copy that an exchange has made, or empty.
        message_id: The id of that copy, or None.
    """

    name: str
    state: str
    member: str = ""
    consumer: str = ""
    failures: int = 0
    reason: str = ""
    redeliver_at_ms: int = 0
    dead_letter_topic: str = ""
    dead_letter_id: MessageId | None = None
    kind: str = ""
    topic: str = ""
    message_id: MessageId | None = None


@dataclass(frozen=True, slots=True)
class MessageTrace:
    """What the cluster knows about one message.

    Attributes:
        state: `"stored"`, `"deleted"`, or for a delayed message `"delayed"` or `"cancelled"`.
        message: The message with its producer and times. For a deleted message this is its dead
            letter. None if no copy exists.
        bookies: The bookies to which the message was written.
        peers: Its state in each cluster that the topic replicates to.
        subscriptions: Its state in each subscription, sorted by name.
        warnings: Descriptions of what could not be checked.
        others: Its state in each Kafka group and MQTT session, and in the other queues of its
            exchange.
        exchange: The exchange that has routed it, or empty.
        routing_key: Its routing key at that exchange.
        offloaded: Whether the object store has it. `bookies` is empty once only the store does.
    """

    state: str
    message: StoredMessage | None = None
    bookies: tuple[BookieInfo, ...] = ()
    peers: tuple[PeerTrace, ...] = ()
    subscriptions: tuple[SubscriptionTrace, ...] = ()
    warnings: tuple[str, ...] = ()
    others: tuple[SubscriptionTrace, ...] = ()
    exchange: str = ""
    routing_key: str = ""
    offloaded: bool = False


@dataclass(frozen=True, slots=True)
class Subject:
    """What a finding is about, apart from a topic or subscription.

    Attributes:
        kind: `"group"`, `"queue"`, `"exchange"`, `"device"`, `"transactions"`, `"user"` or
            `"tenant"`. Later releases may add more.
        namespace: Its namespace as tenant/namespace, or empty if it has none.
        name: Its name.
    """

    kind: str
    namespace: str
    name: str


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem that `diagnose` has found.

    Attributes:
        severity: `"critical"` if messages cannot be stored or read, `"warning"` for other
            problems, or `"note"` for an explanation of intended behaviour.
        code: The kind of problem, for programs, such as `"bookie_down"`.
        problem: What is wrong.
        effect: What follows from it.
        remedy: What to do.
        command: A shell command that fixes the problem. If the fix lies outside the cluster, the
            command shows the details instead.
        topic: The full name of the affected topic, or empty.
        subscription: The affected subscription, or empty.
        subject: The affected group, queue, device or other subject, or None.
    """

    severity: str
    code: str
    problem: str
    effect: str
    remedy: str
    command: str = ""
    topic: str = ""
    subscription: str = ""
    subject: Subject | None = None
