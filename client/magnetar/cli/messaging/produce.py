"""`magnetar produce`: lines in, durable messages out."""

from __future__ import annotations

import os
import shlex
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from enum import StrEnum
from itertools import chain
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from magnetar.cli.connected import connected, now_ms, tell_of_new
from magnetar.cli.messaging.lines import check_encoding, lines_of, shown
from magnetar.cli.options import DEFAULT_URL, ServiceUrl, Topic, pairs
from magnetar.cli.parsing.times import POINT, WHEN, point_ms, time_ms
from magnetar.cli.parsing.units import in_unit
from magnetar.cli.printing import counted
from magnetar.errors import InvalidArgument, MessageTooLarge
from magnetar.quantity import span_or_none_ms

if TYPE_CHECKING:
    from magnetar.sync import Producer
    from magnetar.sync.ticket import Tickets

LONGEST_LINE_BYTES: Final = 8 << 20
"""No topic takes longer messages; of a longer line no more is read."""

Files = Annotated[
    list[str] | None,
    typer.Option(
        "-f", "--file", metavar="FILE",
        help="File with one message per line; - is stdin, the default without -m and -f."),
]
Encoding = Annotated[
    str,
    typer.Option(
        help="Of the files, as cp1252: messages are then in UTF-8. Not needed for UTF-8, nor where"
        " a byte-order mark tells; without it other bytes are sent as they are."),
]
Raw = Annotated[
    bool,
    typer.Option("--raw", help="Send the bytes between newlines unchanged."),
]
Source = tuple[str, Iterator[list[bytes]]]
"""What errors call it, and its lines, as many at once as there are."""


class AccessMode(StrEnum):
    """ProducerAccessMode, as it is typed."""

    SHARED = "shared"
    EXCLUSIVE = "exclusive"
    WAIT_FOR_EXCLUSIVE = "wait-for-exclusive"
    EXCLUSIVE_WITH_FENCING = "exclusive-with-fencing"


class Compression(StrEnum):
    """CompressionType, as it is typed."""

    NONE = "none"
    LZ4 = "lz4"
    ZSTD = "zstd"


def _delivery(text: str) -> dict[str, Any]:
    """As `send_many` takes it: so long after each message is sent, or at one time for all."""
    if not text:
        return {}
    span_ms = span_or_none_ms(text)
    if span_ms is not None:
        return {"deliver_after": span_ms / 1000}
    at_ms = point_ms(text, WHEN)
    if at_ms < now_ms():
        typer.echo(f"--deliver: {text} is past; delivering at once", err=True)
    return {"deliver_at": at_ms}


def produce(
    context: typer.Context,
    topic: Topic,
    message: Annotated[
        list[str] | None,
        typer.Option("-m", "--message", metavar="TEXT", help="A message; can be repeated."),
    ] = None,
    file: Files = None,
    encoding: Encoding = "",
    raw: Raw = False,
    name: Annotated[
        str, typer.Option(help="Producer name; messages stored under it are not stored again.")
    ] = "",
    tag: Annotated[str, typer.Option(help="Tag, which consumers select with --tags.")] = "",
    property: Annotated[
        list[str] | None,
        typer.Option("-p", "--property", metavar="KEY=VALUE", help="Property of every message."),
    ] = None,
    key: Annotated[
        str, typer.Option(help="Partition key of every message, which keeps them in order.")
    ] = "",
    ordering_key: Annotated[
        str, typer.Option(help="Key for key-shared consumers, if it differs from --key.")
    ] = "",
    event_time: Annotated[
        str, typer.Option(metavar="TIME", help=f"Time of the event: {POINT}.")
    ] = "",
    deliver: Annotated[
        str, typer.Option(metavar="TIME", help=f"Deliver later, at {WHEN}.")
    ] = "",
    ttl_ms: Annotated[
        int, typer.Option(
            parser=in_unit("ttl_ms", 0), metavar="SPAN",
            help="Time to live of each message; 0 means no limit.")
    ] = 0,
    access_mode: Annotated[
        AccessMode, typer.Option(
            help="Whether other producers may publish; all modes but shared may wait or fail.")
    ] = AccessMode.SHARED,
    compression: Annotated[
        Compression, typer.Option(help="Compression of batches, up to the consumer.")
    ] = Compression.NONE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Publish messages. Prints the number of durable messages on stderr. The exit status is 0 only
    if all messages are durable; the command stops at the first that fails."""
    _refuse_loose(context, topic)
    from magnetar.enums import CompressionType, ProducerAccessMode

    options = {
        "properties": pairs(property), "tag": tag or None,
        "time_to_live": ttl_ms / 1000 or None, "partition_key": key or None,
        "ordering_key": ordering_key or None,
        "event_timestamp": time_ms(event_time) if event_time else None, **_delivery(deliver),
    }
    sources = _sources(message or [], file or [], encoding, raw)
    # A named run numbers its lines from 0, so that a repeated one is recognised line by line.
    first = -1 if name else None
    began_ms = now_ms()
    with (
        connected(url) as client,
        client.create_producer(
            topic, producer_name=name, initial_sequence_id=first,
            access_mode=ProducerAccessMode(access_mode.replace("-", "_")),
            compression_type=CompressionType[compression.name],
        ) as producer,
    ):
        tell_of_new(client, [topic], began_ms)
        _send(producer, sources, options)


def _refuse_loose(context: typer.Context, topic: str) -> None:
    """A message without its option ends the command with the line that was meant."""
    if context.args:
        text = shlex.quote(" ".join(context.args))
        context.fail(f"A message needs -m: magnetar produce {topic} -m {text}")


def _sources(
    messages: list[str], files: list[str], encoding: str, raw: bool
) -> list[Source]:
    """Raises InvalidArgument for an encoding that is unknown, and when there is nothing."""
    if encoding:
        check_encoding(encoding)
    if not messages and not files:
        return [("stdin", _piped(lines_of("-", encoding, raw, LONGEST_LINE_BYTES)))]
    given = iter([[os.fsencode(message) for message in messages]] if messages else [])
    return [("-m", given), *(
        (shown(file), lines_of(file, encoding, raw, LONGEST_LINE_BYTES)) for file in files)]


def _piped(lines: Iterator[list[bytes]]) -> Iterator[list[bytes]]:
    """Lines of stdin that nobody named; raises InvalidArgument, before anything is done, when
    there are none."""
    if sys.stdin is not None and sys.stdin.isatty():
        typer.echo("Type a message a line; Ctrl-D ends.", err=True)
        return lines
    first = None if sys.stdin is None else next(lines, None)
    if first is None:
        raise InvalidArgument(
            "nothing to publish: stdin is empty; give -m TEXT or -f FILE, or pipe lines in")
    return chain([first], lines)


def _send(producer: Producer, sources: Iterable[Source], options: dict[str, Any]) -> None:
    """Stop reading at the first failure: a program that writes to the pipe takes its lines for
    delivered."""
    pending: deque[Tickets] = deque()
    try:
        for source, chunks in sources:
            line = 1
            for chunk in chunks:
                if not chunk or _any_failed(pending):
                    producer.flush()
                try:
                    pending.append(producer.send_many(chunk, **options))
                except MessageTooLarge as error:
                    producer.flush()
                    line += chunk.index(max(chunk, key=len))
                    raise MessageTooLarge(
                        f"{source}, line {line} is too long: a message of this topic has at most"
                        f" {producer.max_message_size_bytes} bytes, with its properties") from error
                line += len(chunk)
            producer.flush()
    finally:
        count = producer.acknowledged_messages
        are = "is" if count == 1 else "are"
        typer.echo(f"{counted(count, 'message')} {are} durable", err=True)


def _any_failed(pending: deque[Tickets]) -> bool:
    """Remove the oldest tickets that are done; return whether one of them failed."""
    while pending and pending[0].done():
        if pending.popleft().error is not None:
            return True
    return False
