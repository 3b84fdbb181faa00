"""Lets a client use another namespace in place of `public/default`, which short names mean."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from magnetar.errors import InvalidArgument
from magnetar.topic import DEFAULT_NAMESPACE, DEFAULT_TENANT, TopicName, check_name

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from magnetar.many_topics.topic_choice import TopicPattern

_USUAL: Final = f"{DEFAULT_TENANT}/{DEFAULT_NAMESPACE}"


@dataclass(frozen=True, slots=True)
class DefaultNamespace:
    """Moves names from `public/default` to the namespace `name`, and leaves all others alone."""

    name: str = _USUAL

    @classmethod
    def parse(cls, text: str) -> DefaultNamespace:
        if not isinstance(text, str) or text.count("/") != 1:
            raise InvalidArgument(f"invalid namespace {text!r}; write tenant/namespace")
        tenant, namespace = text.split("/")
        check_name(tenant, "tenant")
        check_name(namespace, "namespace")
        return cls(text)

    def topic(self, topic: TopicName) -> TopicName:
        if self.name == _USUAL or f"{topic.tenant}/{topic.namespace}" != _USUAL:
            return topic
        tenant, namespace = self.name.split("/")
        return replace(topic, tenant=tenant, namespace=namespace)

    def text(self, topic: str) -> str:
        """Like `topic`, for a name in any form. An empty name stays empty."""
        return (
            topic if self.name == _USUAL or not topic else self.topic(TopicName.parse(topic)).full
        )

    def choice(
        self, choice: tuple[TopicName, ...] | TopicPattern
    ) -> tuple[TopicName, ...] | TopicPattern:
        if isinstance(choice, tuple):
            return tuple(dict.fromkeys(map(self.topic, choice)))
        if choice.namespace != _USUAL:
            return choice
        expression = choice.expression.replace(re.escape(_USUAL), re.escape(self.name), 1)
        return replace(choice, namespace=self.name, expression=expression)

    def change(self, request: Message) -> None:
        """Move the topics and the namespace that an administration request names."""
        if self.name == _USUAL:
            return
        for field, value in request.ListFields():
            if hasattr(value, "ListFields"):
                self.change(value)
            elif field.name == "namespace" and value == _USUAL:
                setattr(request, field.name, self.name)
            elif field.name.endswith("topic") and isinstance(value, str):
                setattr(request, field.name, value.replace(f"://{_USUAL}/", f"://{self.name}/", 1))
