"""The state of a search between two calls. Its size does not grow with the partitions."""

import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from dataclasses import astuple, dataclass
from typing import Final, Self

from broker.service.administration.search.values import SearchPosition
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument

_VERSION: Final = 1
_MAX_CHARACTERS: Final = 4_096


@dataclass(slots=True)
class SearchState:
    """Clients can alter a token, so nothing in it may grant access."""

    topic_id: int = 0
    """A checksum of the searched topic's name and creation time."""
    dead_letter_topic: str = ""
    """The dead-letter topic that is being searched, or "" for the topic itself."""
    partition: int = 0
    position: SearchPosition = SearchPosition()  # noqa: RUF009
    scanned_messages: int = 0
    total_messages: int = 0
    not_json_messages: int = 0

    def token(self) -> str:
        text = json.dumps([_VERSION, *astuple(self)], separators=(",", ":"))
        return urlsafe_b64encode(text.encode()).decode().rstrip("=")

    @classmethod
    def parse(cls, token: str) -> Self:
        """Restore the state from a token. Raises InvalidArgument."""
        try:
            text = urlsafe_b64decode(token[:_MAX_CHARACTERS] + "==")
            version, topic_id, name, partition, position, *counts = json.loads(text)
            if (
                version == _VERSION
                and isinstance(name, str)
                and name.isprintable()
                and all(_is_number(one, 0) for one in (topic_id, partition, *counts))
                and all(_is_number(one, -1) for one in position)
            ):
                return cls(topic_id, name, partition, SearchPosition(*position), *counts)
        except ValueError, TypeError, RecursionError:
            pass
        raise InvalidArgument(
            f"invalid page token {quoted(token)}; use one from an earlier response of this search"
        )


def _is_number(value: object, minimum: int) -> bool:
    return type(value) is int and minimum <= value < 1 << 62
