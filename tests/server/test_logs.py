"""The log output of servers."""

import asyncio
import io
import json
import logging
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from magnetar import Client, request_id
from magnetar.cli.logs import configure_logging
from magnetar.cli.options import LogFormat, LogLevel
from server.local.ports import free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import start, stop
from tests.server.observed import standalone

RUN_LIMIT_S = 60.0


@pytest.fixture
def stream() -> Iterator[io.StringIO]:
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield io.StringIO()
    root.handlers[:] = handlers
    root.setLevel(level)


def test_a_record_is_a_line_with_time_level_and_place(stream: io.StringIO) -> None:
    configure_logging(LogLevel.INFO, stream)

    logging.getLogger("broker.service.redrives").info("CreateTopic from %s", "somebody")

    assert re.fullmatch(
        r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z INFO broker\.service\.redrives: "
        r"CreateTopic from somebody\n",
        stream.getvalue(),
    )


@pytest.mark.parametrize(
    ("level", "ours", "kazoos"),
    [
        (LogLevel.DEBUG, "debug info warning error", "debug info warning error"),
        (LogLevel.INFO, "info warning error", "warning error"),
        (LogLevel.WARNING, "warning error", "warning error"),
        (LogLevel.ERROR, "error", "error"),
    ],
)
def test_libraries_are_quieter(
    stream: io.StringIO, level: LogLevel, ours: str, kazoos: str
) -> None:
    configure_logging(level, stream)

    for name in ("broker.topic.topic", "kazoo.client"):
        for one in LogLevel:
            logging.getLogger(name).log(logging.getLevelNamesMapping()[one.upper()], one)

    said = [line.split(" ", 2)[2] for line in stream.getvalue().splitlines()]
    assert said == [
        *(f"broker.topic.topic: {one}" for one in ours.split()),
        *(f"kazoo.client: {one}" for one in kazoos.split()),
    ]


@pytest.mark.extended
@pytest.mark.parametrize(
    ("environment", "options", "is_logged"),
    [
        ({}, [], True),
        ({"MAGNETAR_LOG_LEVEL": "warning"}, [], False),
        ({"MAGNETAR_LOG_LEVEL": "warning"}, ["--log-level", "info"], True),
    ],
    ids=["by itself", "environment", "option"],
)
def test_who_changed_what_is_in_the_servers_log(
    tmp_path: Path, environment: dict[str, str], options: list[str], is_logged: bool
) -> None:
    port, log = free_port(), tmp_path / "log"
    command = [
        sys.executable,
        "-m",
        "magnetar",
        "standalone",
        "--data",
        str(tmp_path / "data"),
        "--port",
        str(port),
        "--http-port",
        "0",
        *options,
    ]
    log.write_bytes(b"")
    server = start("standalone", command, log, environment)
    try:
        server.wait_until_ready(" ready on ")
        subprocess.run(
            [
                sys.executable,
                "-m",
                "magnetar",
                "admin",
                "topics",
                "create",
                "invoices",
                "--url",
                f"magnetar://127.0.0.1:{port}",
            ],
            check=True,
            timeout=RUN_LIMIT_S,
        )
    finally:
        stop([server])

    logged = "INFO audit: CreateTopic: " in log.read_text()
    assert logged is is_logged


def test_a_json_record_is_one_line_with_its_exception(stream: io.StringIO) -> None:
    configure_logging(LogLevel.INFO, stream, LogFormat.JSON)

    logging.getLogger("broker").error("two\n%s", "lines", exc_info=KeyError(1), extra={"n": 0})

    [record] = map(json.loads, stream.getvalue().splitlines())
    assert record.pop("time").endswith("Z")
    assert record == {
        "level": "ERROR",
        "logger": "broker",
        "message": "two\nlines",
        "exception": "KeyError: 1",
        "n": 0,
    }


async def test_a_task_that_outlives_a_request_loses_its_id() -> None:
    async def current() -> str:
        return request_id.current()

    with request_id.using("r1"):
        assert await asyncio.create_task(current()) == "r1"
        later = asyncio.create_task(current())

    assert await later == ""


def loggers_of(request: str, log: str) -> set[str]:
    records = [json.loads(line) for line in log.splitlines() if line.startswith("{")]
    return {one["logger"] for one in records if one.get("request_id") == request}


async def test_requests_are_logged_under_one_id(stream: io.StringIO, tmp_path: Path) -> None:
    configure_logging(LogLevel.DEBUG, stream, LogFormat.JSON)

    async with standalone(tmp_path) as (client, http, _):
        with request_id.using("by-sdk"):
            await client.admin.topics.create("t")
        await (await client.create_producer("t")).send(b"m")
        answered = []
        for given in ("by-curl", "not valid"):
            async with http.put(
                "/admin/v2/persistent/public/default/u", headers={"X-Request-Id": given}
            ) as answer:
                answered.append(answer.headers["X-Request-Id"])

    log = stream.getvalue()
    [batch] = re.findall(r"sending a batch as request ([\w-]+)", log)
    assert loggers_of(batch, log) == {
        "magnetar.sending.producer",
        "broker.topic.publishing.producer",
        "bookie.server",
    }
    assert loggers_of("by-sdk", log) >= {"magnetar.links.connection", "audit"}
    assert re.fullmatch(r"by-curl [0-9a-f]{16}", " ".join(answered))
    assert all("audit" in loggers_of(one, log) for one in answered)


@pytest.mark.slow
async def test_ids_reach_the_other_processes(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "magnetar.sending")
    environment = {"MAGNETAR_LOG_FORMAT": "JSON", "MAGNETAR_LOG_LEVEL": "debug"}
    with ProcessCluster(tmp_path, bookies=2, environment=environment) as cluster:
        owner = await cluster.owner_of("t")
        [other] = {*cluster.broker_names} - {owner}
        async with Client(f"magnetar://127.0.0.1:{cluster.ports[other]}") as client:
            await (await client.create_producer("t")).send(b"m")
            with request_id.using("forwarded"):
                await client.admin.topics.stats("t")

    def processes(request: str) -> set[str]:
        return {log.stem for log in tmp_path.glob("*.log") if loggers_of(request, log.read_text())}

    [batch] = re.findall(r"sending a batch as request ([\w-]+)", caplog.text)
    assert processes(batch) == {owner, *cluster.bookie_names}
    assert processes("forwarded") == {owner, other}
