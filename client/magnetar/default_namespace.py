"""Lets a client use another namespace in place of `public/default`, which short names mean."""

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from magnetar.errors import InvalidArgument
from magnetar.topic import DEFAULT_NAMESPACE, DEFAULT_TENANT, TopicName, check_name

if TYPE_CHECKING:
    from google.protobuf.message import Message

USUAL: Final = f"{DEFAULT_TENANT}/{DEFAULT_NAMESPACE}"


@dataclass(frozen=True, slots=True)
class DefaultNamespace:
    """Moves names from `public/default` to the namespace `name`, and leaves all others alone."""

    name: str = USUAL

    @classmethod
    def parse(cls, text: str) -> DefaultNamespace:
        if not isinstance(text, str) or text.count("/") != 1:
            raise InvalidArgument(f"invalid namespace {text!r}; write tenant/namespace")
        tenant, namespace = text.split("/")
        check_name(tenant, "tenant")
        check_name(namespace, "namespace")
        return cls(text)

    def topic(self, topic: TopicName) -> TopicName:
        if self.name == USUAL or f"{topic.tenant}/{topic.namespace}" != USUAL:
            return topic
        tenant, namespace = self.name.split("/")
        return replace(topic, tenant=tenant, namespace=namespace)

    def text(self, topic: str) -> str:
        """Like `topic`, for a name in any form. An empty name stays empty."""
        return topic if self.name == USUAL or not topic else self.topic(TopicName.parse(topic)).full

    def change(self, request: Message) -> None:
        """Move the topics and the namespace that an administration request names."""
        if self.name == USUAL:
            return
        for field, value in request.ListFields():
            if hasattr(value, "ListFields"):
                self.change(value)
            elif field.name == "namespace" and value == USUAL:
                setattr(request, field.name, self.name)
            elif field.name.endswith("topic") and isinstance(value, str):
                setattr(request, field.name, value.replace(f"://{USUAL}/", f"://{self.name}/", 1))
