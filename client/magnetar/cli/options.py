"""Options that several commands share."""

from collections.abc import Sequence
from enum import StrEnum
from typing import Annotated

import typer

from magnetar.cli import completion
from magnetar.cli.messaging.filters import checked_filter, checked_tags
from magnetar.cli.saved_contexts import URL_VARIABLE, apply_context
from magnetar.errors import InvalidArgument

ServiceUrl = Annotated[
    str,
    typer.Option(
        "--url",
        envvar=URL_VARIABLE,
        callback=apply_context,
        help="Service URL: magnetar://host:port[,host:port…]. It overrides the current context.",
    ),
]
TOPIC_HELP = "Topic name, either short or as persistent://tenant/namespace/topic."
Topic = Annotated[
    str, typer.Argument(metavar="TOPIC", help=TOPIC_HELP, autocompletion=completion.topics)
]
Properties = Annotated[
    list[str] | None,
    typer.Option("-p", "--property", metavar="KEY=VALUE", help="Property to set; can be repeated."),
]
Filter = Annotated[
    str,
    typer.Option(
        callback=checked_filter,
        help="Only matching messages, for example price > 100 AND region IN ('eu', 'us').",
    ),
]
Tags = Annotated[
    str,
    typer.Option(
        "--tags",
        "--tag",
        callback=checked_tags,
        help="Only messages with these tags, for example TagA || TagB; * means all.",
    ),
]
Count = Annotated[
    int,
    typer.Option("-n", "--count", min=0, help="Stop after this many messages; 0 means no limit."),
]
DEFAULT_URL = "magnetar://127.0.0.1:6650"
TIMEOUT_S = 10.0
"""The operation timeout of commands. It is shorter than the SDK's default because a user waits."""


class LogFormat(StrEnum):
    """The format of the log of a server or a worker."""

    TEXT = "text"
    JSON = "json"


LogStyle = Annotated[
    LogFormat,
    typer.Option(
        "--log-format",
        envvar="MAGNETAR_LOG_FORMAT",
        case_sensitive=False,
        help="Write each log record as a line of text, or as a JSON object.",
    ),
]


class LogLevel(StrEnum):
    """The minimum severity of the records in a server's log."""

    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


def pairs(given: Sequence[str] | None) -> dict[str, str]:
    """Parse KEY=VALUE strings into a dict. Raises InvalidArgument."""
    found = {}
    for text in given or ():
        key, separator, value = text.partition("=")
        if not key or not separator:
            raise InvalidArgument(f"invalid property {text!r}; write KEY=VALUE")
        found[key] = value
    return found
