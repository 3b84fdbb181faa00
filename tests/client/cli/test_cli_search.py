"""`magnetar search`, `magnetar trace` and `magnetar doctor` against a standalone server."""

import json

import pytest
from typer.testing import CliRunner, Result

from magnetar.cli.app import app
from magnetar.sync import Client
from tests.server.standalone import standalone  # noqa: F401


def run(url: str, *arguments: str) -> Result:
    return CliRunner().invoke(app, [*arguments, "--url", url])


def test_matches_print_as_read_prints_them_and_a_stopped_search_resumes(url):
    with Client(url) as client, client.create_producer("searched") as producer:
        for payload in (b'{"id": 1}', b"plain", b'{"id": 2}'):
            producer.send(payload, {"region": "eu"}, "k")

    for form in ((), ("--json",)):
        read = run(url, "read", "searched", *form)
        assert run(url, "search", "searched", *form).stdout == read.stdout != ""

    found = run(url, "search", "searched", "--where", "body.id > 0", "--since", "1h")
    assert (found.exit_code, found.stdout) == (0, '{"id": 1}\n{"id": 2}\n')
    assert "not JSON: 1" in found.stderr
    token = run(url, "search", "searched", "--count", "1").stderr.split()[-1]
    assert run(url, "search", "searched", "--resume", token).stdout == 'plain\n{"id": 2}\n'
    assert "0 found in 3 messages" in run(url, "search", "searched", "--key", "other").stderr


@pytest.mark.extended
def test_a_trace_and_a_diagnosis_show_hostile_names_as_text(url):
    with Client(url) as client, client.create_producer("traced") as producer:
        client.admin.subscriptions.create("traced", "billing; rm $x")
        sent = producer.send(b"order", partition_key="\x1b[2Jkey")

    traced = run(url, "trace", "traced", str(sent)).stdout
    assert "billing; rm $x  waiting" in traced
    assert "key" in traced
    assert "\x1b" not in traced
    assert json.loads(run(url, "trace", "traced", str(sent), "--json").stdout)["state"] == "stored"
    assert "stats traced 'billing; rm $x'" in run(url, "doctor", "traced").stdout


@pytest.mark.extended
def test_a_standalone_with_its_one_bookie_has_no_finding(standalone):  # noqa: F811
    standalone.start()
    with Client(standalone.url) as client, client.subscribe("healthy", "s"):
        client.create_producer("healthy").send(b"order")
        result = run(standalone.url, "doctor")

    assert (result.exit_code, result.stdout) == (0, "")


def test_a_search_takes_the_time_that_a_trace_prints(url):
    with Client(url) as client, client.create_producer("timed") as producer:
        client.admin.subscriptions.create("timed", "billing")
        sent = producer.send(b"order")
    lines = run(url, "trace", "timed", str(sent)).stdout.splitlines()
    (stored,) = (one.removeprefix("stored").strip() for one in lines if one.startswith("stored"))

    assert run(url, "search", "timed", "--since", stored).stdout == "order\n"
    for until in (stored, "1970-01-01T00:00Z"):
        found = run(url, "search", "timed", "--until", until)
        assert (found.exit_code, found.stdout) == (0, "")
