"""What may stand in a path, by the name that routes give it."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Literal
from urllib.parse import unquote, unquote_plus

from pydantic import TypeAdapter

from broker.access.rules import Resource
from broker.http.rest.models import Count
from magnetar.errors import InvalidArgument
from magnetar.topic import check_name

PLACEHOLDER: Final = re.compile(r"{(\w+)}")


@dataclass(frozen=True, slots=True)
class Part:
    """`type` is checked here only as far as Python needs it; names are checked by their rules."""

    type: Any
    meaning: str


PARTS: Final[dict[str, Part]] = {
    "cluster": Part(str, "Name of the cluster"),
    "broker": Part(str, "Id of a broker, or its HTTP address as the list of brokers has it"),
    "domain": Part(Literal["persistent", "non-persistent"], "Kind of topic"),
    "tenant": Part(str, "Name of a tenant"),
    "namespace": Part(str, "Name of a namespace, without its tenant"),
    "topic": Part(str, "Last part of a topic's name, with `-partition-N` for a partition"),
    "role": Part(str, "Whom a token names"),
    "tokenId": Part(str, "Id of a token, as `magnetar token show` prints it"),
    "subscription": Part(str, "Name of a subscription; decoded twice, so encode `+` and `%` twice"),
    "ledger": Part(Count, "Ledger of the message"),
    "entry": Part(Count, "Entry of the message"),
    "messages": Part(Count, "How many"),
    "seconds": Part(Count, "Age"),
    "milliseconds": Part(Count, "Time, since the epoch"),
    "number": Part(Count, "Which message, from 1"),
    "scheduled": Part(str, "What `send` answered for the message"),
}
_ADAPTERS: Final = {name: TypeAdapter(part.type) for name, part in PARTS.items()}


def path_pattern(path: str) -> re.Pattern[str]:
    """Matches percent-encoded paths: the domain by its value, any other part by its place."""
    path = path.replace("{domain}", "(?P<domain>persistent|non-persistent)")
    return re.compile(PLACEHOLDER.sub(r"(?P<\1>[^/]+)", path))


def parsed_path(encoded: Mapping[str, str]) -> dict[str, Any]:
    """Raises ValidationError, InvalidArgument."""
    try:
        found = {name: unquote(text, errors="strict") for name, text in encoded.items()}
        if "subscription" in found:  # Pulsar's clients encode it twice
            found["subscription"] = unquote_plus(found["subscription"], errors="strict")
    except UnicodeDecodeError:
        raise InvalidArgument("names in the path must be percent-encoded UTF-8") from None
    for name in ("tenant", "namespace"):
        if name in found:
            check_name(found[name], name)
    return {name: _ADAPTERS[name].validate_python(text) for name, text in found.items()}


def resource_of(path: Mapping[str, Any]) -> Resource:
    """What a request is about. Raises InvalidTopicName."""
    namespace = f"{path['tenant']}/{path['namespace']}" if "namespace" in path else ""
    topic = f"{path['domain']}://{namespace}/{path['topic']}" if "topic" in path else ""
    return Resource.named(
        tenant=path.get("tenant", ""),
        namespace=namespace,
        topic=topic,
        subscription=path.get("subscription", ""),
    )
