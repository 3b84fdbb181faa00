"""Valid subjects, and the topics that they belong to."""

from contextlib import suppress
from typing import Final

from broker.access.rules import Resource
from broker.schemas.confluent.errors import Refused, RegistryCode
from magnetar.abridge import quoted
from magnetar.errors import InvalidTopicName
from magnetar.topic import TopicName
from metadata.schemas import Subject

MAX_SUBJECT_BYTES: Final = 512
DEFAULT_CONTEXT: Final = ":.:"
ALL_CONTEXTS: Final = ":*:"


def checked_subject(tenant: str, namespace: str, name: str) -> Subject:
    plain = name.removeprefix(DEFAULT_CONTEXT)
    if plain.startswith(":."):
        raise Refused(
            RegistryCode.INVALID_SUBJECT,
            f"subject {quoted(name)} has a context, which is not supported; use a namespace",
        )
    if not plain.isprintable() or not 0 < len(plain.encode()) <= MAX_SUBJECT_BYTES:
        raise Refused(
            RegistryCode.INVALID_SUBJECT,
            f"invalid subject {quoted(name)}; use 1 to {MAX_SUBJECT_BYTES} bytes of printable text",
        )
    return Subject(tenant, namespace, plain)


def topic_of(subject: Subject, suffix: str = "-value") -> TopicName | None:
    """Return the topic whose name plus `suffix` is the subject's name, or None."""
    if subject.name.endswith(suffix):
        with suppress(InvalidTopicName):
            local = subject.name.removesuffix(suffix)
            topic = TopicName.parse(f"persistent://{subject.tenant}/{subject.namespace}/{local}")
            return topic if topic.partition < 0 else None
    return None


def resource_of(subject: Subject) -> Resource:
    """Return the topic or else the namespace whose permissions apply to a subject."""
    topic = topic_of(subject) or topic_of(subject, "-key")
    return Resource(subject.tenant, subject.namespace) if topic is None else Resource.of(topic)
