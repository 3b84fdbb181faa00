"""Configures the log of a server or a worker, which goes to stderr as text or JSON."""

import json
import logging
import os
import sys
import time
from typing import Final, TextIO, override

from magnetar import request_id
from magnetar.cli.options import LogFormat, LogLevel

DATE_FORMAT: Final = "%Y-%m-%dT%H:%M:%S"
VERBOSE_LIBRARIES: Final = ("kazoo", "asyncio", "grpc", "httpx2")
"""The libraries that log too much at INFO.

If the server's log level is INFO, these libraries log only warnings and errors.
"""
_STANDARD_ATTRIBUTES: Final = {*vars(logging.makeLogRecord({})), "message", "asctime"}


def _fields(record: logging.LogRecord) -> dict[str, object]:
    """Return the standard fields of a log record, plus the fields from the logging call's `extra`
    argument.
    """
    seconds = time.strftime(DATE_FORMAT, time.gmtime(record.created))
    return {
        "time": f"{seconds}.{int(record.msecs):03d}Z",
        "level": record.levelname,
        "logger": record.name,
        "message": record.getMessage(),
        "request_id": request_id.current(),
        **{name: one for name, one in vars(record).items() if name not in _STANDARD_ATTRIBUTES},
    }


class _Text(logging.Formatter):
    @override
    def formatMessage(self, record: logging.LogRecord) -> str:
        fields = _fields(record)
        line = "{time} {level} {logger}: {message}".format_map(fields)
        return f"{line} [request {fields['request_id']}]" if fields["request_id"] else line


class _Json(logging.Formatter):
    def __init__(self, **common: object) -> None:
        super().__init__()
        self._common = common

    @override
    def format(self, record: logging.LogRecord) -> str:
        fields = {name: value for name, value in _fields(record).items() if value != ""}
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)
        return json.dumps(self._common | fields, default=str)


def configure_logging(
    level: LogLevel, stream: TextIO | None = None, log_format: LogFormat = LogFormat.TEXT
) -> None:
    """Configure the root logger, replacing any earlier configuration."""
    handler = logging.StreamHandler(sys.stderr if stream is None else stream)
    handler.setFormatter(_Json() if log_format is LogFormat.JSON else _Text())
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)
    for name in VERBOSE_LIBRARIES:
        logging.getLogger(name).setLevel(
            logging.WARNING if level is LogLevel.INFO else logging.NOTSET
        )


def configure_worker_logging(level: LogLevel, log_format: LogFormat) -> None:
    """Configure the root logger, unless the app has. Records name their process by its id."""
    handler = logging.StreamHandler()
    if log_format is LogFormat.JSON:
        handler.setFormatter(_Json(pid=os.getpid()))
    logging.basicConfig(
        level=level.name,
        handlers=[handler],
        format="%(asctime)s %(levelname)s [%(process)d] %(name)s: %(message)s",
    )
