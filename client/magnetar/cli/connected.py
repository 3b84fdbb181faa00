"""The client of one command, which helps with misspelt topics."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

import typer

from magnetar.cli.options import TIMEOUT_S
from magnetar.errors import MagnetarError, TopicNotFound
from magnetar.topic import TopicName

if TYPE_CHECKING:
    from magnetar.admin.sync import Admin
    from magnetar.sync import Client

TOPICS_COMPARED: Final = 1_000
"""With a name that is not there."""
MIN_SIMILARITY: Final = 0.8
"""From 0, nothing in common, to 1; one letter left out of five gives 0.89."""

_TOPIC: Final = re.compile(r"(?:non-)?persistent://[^\s/]+/[^\s/]+/[^\s/]+")
_DIGITS: Final = re.compile(r"\d+")


@contextmanager
def connected(url: str) -> Iterator[Client]:
    """A client; where a topic is not found, the error names one that is nearly called so."""
    from magnetar.sync import Client

    with Client(url, operation_timeout_seconds=TIMEOUT_S) as client:
        try:
            yield client
        except TopicNotFound as error:
            named = _TOPIC.search(str(error))
            hint = similar_topic_hint(client.admin, TopicName.parse(named[0])) if named else ""
            raise TopicNotFound(f"{error}{hint}") from error


def warn_of_new_topics(
    client: Client, topics: Iterable[str], since_ms: int, *, may_be_patterns: bool = False
) -> None:
    """Tell a person, not a script, of a topic that this command has just made, if there is one of
    nearly that name, or if a pattern was meant."""
    if not sys.stderr.isatty():
        return
    for topic in topics:
        name = TopicName.parse(topic).base
        with suppress(MagnetarError):  # what was asked for goes on
            if client.admin.topics.get(name.full).created_ms >= since_ms:
                is_pattern = may_be_patterns and "*" in name.local
                hint = _as_pattern(name) if is_pattern else similar_topic_hint(client.admin, name)
                if hint:
                    typer.echo(f"{name.local} is a new topic{hint}", err=True)


def _as_pattern(name: TopicName) -> str:
    expression = re.sub(r"(?<!\.)\*", ".*", name.local)
    return (
        "; for all topics that match, write --pattern"
        f" '{name.tenant}/{name.namespace}/{expression}'"
    )


def now_ms() -> int:
    """Since 1970."""
    return time.time_ns() // 1_000_000


def similar_topic_hint(admin: Admin, name: TopicName) -> str:
    """`; there is orders` for `ordres`; nothing when no topic of the namespace is called nearly so.
    Names that differ in case alone count, those that differ in numbers alone do not."""
    from difflib import get_close_matches

    existing: dict[str, str] = {}
    with suppress(MagnetarError):
        page = admin.topics.list(f"{name.tenant}/{name.namespace}", page_size=TOPICS_COMPARED)
        existing = {
            local.lower(): local
            for local in (TopicName.parse(one.name).local for one in page.topics)
            if local != name.local and _DIGITS.sub("", local) != _DIGITS.sub("", name.local)
        }
    found = get_close_matches(name.local.lower(), existing, 1, MIN_SIMILARITY)
    return "".join(f"; there is {existing[one]}" for one in found)
