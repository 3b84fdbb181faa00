"""Questions about access, and their answers."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final

from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument
from magnetar.topic import DEFAULT_NAMESPACE, DEFAULT_TENANT, TopicName

ACTIONS: Final[Mapping[str, str]] = {
    "publish": "publish to the topic",
    "consume": "consume from the topic",
    "look-up": "look up the topic",
    "join-group": "join the Kafka group",
    "transact": "use the transactional id",
    "publish-mqtt": "publish to the MQTT topic",
    "subscribe-mqtt": "subscribe to the MQTT filter",
    "publish-exchange": "publish to the exchange",
    "publish-queue": "publish directly to the queue",
    "consume-queue": "consume from the queue",
    "configure-queue": "declare the queue",
    "configure-exchange": "declare the exchange",
    "bind-queue": "add a binding to the queue",
    "bind-exchange": "add a binding from the exchange",
    "administer": "administer the tenant",
}
"""The actions that `Access.explain` knows, each with its meaning."""
TOPIC_ACTIONS: Final = ("publish", "consume", "look-up")
MQTT_ACTIONS: Final = ("publish-mqtt", "subscribe-mqtt")


@dataclass(frozen=True, slots=True)
class AccessQuestion:
    """Something that a client may want to do.

    Attributes:
        action: A key of `ACTIONS`, such as `"publish"`.
        name: The topic, group, MQTT topic, queue, exchange or tenant that the action names.
        namespace: Where that name is, as tenant/namespace. Default: `public/default`, or that of
            a topic's full name. For MQTT, add `/TOPIC` unless the clients use the topic `mqtt`.
        subscription: For `consume`, the subscription.
        group: For `consume`, the Kafka group.
        client_id: For MQTT, the client id, which a grant's filter may contain.
    """

    action: str
    name: str
    namespace: str = ""
    subscription: str = ""
    group: str = ""
    client_id: str = ""

    @property
    def tenant(self) -> str:
        """The tenant that a `resolved` question is about."""
        return self.namespace.partition("/")[0] or self.name

    def resolved(self) -> AccessQuestion:
        """Return the question with its namespace, and with the full name of its topic.

        Raises:
            InvalidArgument: The action is unknown, a name is invalid, or a field does not apply.
        """
        if self.action not in ACTIONS:
            raise InvalidArgument(
                f"unknown action {quoted(self.action)}; use one of {', '.join(ACTIONS)}"
            )
        if not self.name:
            raise InvalidArgument(f"the name is empty; say what the user wants to {self.action}")
        if bool(self.subscription) + bool(self.group) > (self.action == "consume"):
            raise InvalidArgument("give a subscription or a group only for consume, and not both")
        if self.client_id and self.action not in MQTT_ACTIONS:
            raise InvalidArgument("give a client id only for an action of MQTT")
        if self.action == "administer":
            TopicName.parse(f"{self.name}/any/any")
            return replace(self, namespace="")
        place = self.namespace or f"{DEFAULT_TENANT}/{DEFAULT_NAMESPACE}"
        if self.action in TOPIC_ACTIONS:
            topic = TopicName.parse(self.name if "/" in self.name else f"{place}/{self.name}").base
            return replace(self, name=topic.full, namespace=f"{topic.tenant}/{topic.namespace}")
        has_topic = self.action in MQTT_ACTIONS and place.count("/") == 2
        if ":" in place.partition("/")[0] or place.count("/") != 1 + has_topic:
            raise InvalidArgument(f"invalid namespace {quoted(place)}; use TENANT/NAMESPACE")
        TopicName.parse(place if has_topic else f"{place}/any")
        return replace(self, namespace=place)


@dataclass(frozen=True, slots=True)
class AccessCheck:
    """One of the checks that a request must pass.

    Attributes:
        request: What is checked, in words.
        allowed: Whether it passes.
        reason: The rule that decides, or the permission that is missing.
        commands: If it does not pass, alternative commands that lead to the permission.
    """

    request: str
    allowed: bool
    reason: str
    commands: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class AccessExplanation:
    """Whether a user may do something, and why.

    Attributes:
        role: The user's role.
        allowed: Whether all checks pass.
        mode: The brokers' `--access-control`. With `"log"`, they refuse nothing.
        checks: The checks, in the order in which a client meets them.
    """

    role: str
    allowed: bool
    mode: str
    checks: tuple[AccessCheck, ...]
