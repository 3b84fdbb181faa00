"""What an operator sees of a worker with several processes."""

import json
import os
import re
import signal
import subprocess
import sys
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest
from prometheus_client.parser import text_string_to_metric_families

from magnetar import App
from magnetar.errors import InvalidArgument
from magnetar.testing import standalone, wait_until_drained
from magnetar.worker.monitoring import page
from server.local.ports import free_port
from tests.client.worker.app_folder import LIMIT_S, Folder, fill

JOBS = """
import os, time
import magnetar

app = magnetar.App(version="1.4+<b>")
TOPIC = os.environ["TOPIC"]

@app.on_start
def note():
    with open("events", "a") as file:
        file.write(f"hook start {os.getpid()}\\n")

@app.on(TOPIC, "caches", consumer_type=magnetar.ConsumerType.Broadcast, consumer_name="web")
def refresh(job: str): ...
"""


def fetch(address, path):
    try:
        response = build_opener(ProxyHandler({})).open(f"http://{address}{path}")
    except HTTPError as error:
        response = error
    with response:
        return response.status, response.read().decode()


class Pages:
    def __init__(self, folder):
        self._address = folder.until(lambda: re.search(r"metrics are at ([\d.:]+)", folder.log))[1]
        folder.until(lambda: self.get("/readyz")[0] == 200)

    def get(self, path):
        return fetch(self._address, path)

    def metrics(self):
        """Return the values of each metric by process. Of a histogram, the last bucket remains."""
        found = {}
        for family in text_string_to_metric_families(self.get("/metrics")[1]):
            for one in family.samples:
                name = one.name.removeprefix("magnetar_worker_")
                found.setdefault(name, {})[one.labels["process"]] = one.value
        return found


@pytest.mark.extended
def test_each_process_is_a_member_and_one_port_shows_all(tmp_path, url, client, topic):
    def members():
        consumers = client.admin.subscriptions.stats(topic, "caches").consumers
        return {one.name: one.client.app_version for one in consumers if one.client}

    folder = Folder(tmp_path, JOBS, url, topic)
    with folder.worker("--processes", "2", "--http-port", "0", "--log-format", "json") as worker:
        pages = Pages(folder)
        fill(client, topic, 3)
        wait_until_drained(client, topic, "caches")
        metrics = pages.metrics()
        for name in (
            "handled_total",
            "call_duration_seconds_count",
            "call_duration_seconds_bucket",
        ):
            assert metrics[name] == {"0": 3, "1": 3}
        assert 'version="1.4+<b>"' in pages.get("/metrics")[1]
        assert pages.get("/healthz") == (200, "ok\n")
        assert members() == {"web": "1.4+<b>", "web-1": "1.4+<b>"}

        os.kill(folder.pids("start")[0], signal.SIGKILL)
        folder.until(lambda: "is not running" in pages.get("/healthz")[1])
        folder.until(lambda: pages.get("/readyz")[0] == 200)
        assert members().keys() == {"web", "web-1"}
        assert sorted(pages.metrics()["handled_total"].values()) == [0, 3]
        worker.terminate()
        assert worker.wait(LIMIT_S) == 0

    records = [json.loads(line) for line in folder.log.splitlines()]
    assert {one["pid"] for one in records} == {worker.pid, *folder.pids("start")}


@pytest.mark.extended
def test_a_blocked_process_is_unhealthy_and_has_no_numbers(tmp_path, url, topic):
    folder = Folder(tmp_path, JOBS, url, topic)
    with folder.worker("--processes", "2", "--http-port", "0"):
        pages = Pages(folder)
        os.kill(pid := folder.pids("start")[0], signal.SIGSTOP)
        try:
            (status, text), metrics = pages.get("/healthz"), pages.metrics()
        finally:
            os.kill(pid, signal.SIGCONT)

        [blocked] = re.findall(r"process (\d): its event loop is blocked", text)
        [other] = {"0", "1"} - {blocked}
        assert status == 503
        assert metrics.pop("process_up") == {blocked: 0, other: 1}
        assert {process for values in metrics.values() for process in values} == {other}
        folder.until(lambda: pages.get("/healthz")[0] == 200)


@pytest.mark.extended
@pytest.mark.parametrize("processes", ["1", "2"])
def test_a_stuck_call_is_unhealthy_until_it_returns(tmp_path, url, client, topic, processes):
    program = f"""{JOBS}
@app.on(TOPIC, "hangs", timeout_s=0.1)
def hang(job: str):
    while not os.path.exists("go"):
        time.sleep(0.05)
"""
    folder = Folder(tmp_path, program, url, topic)
    with folder.worker("--processes", processes, "--http-port", "0"):
        pages = Pages(folder)
        fill(client, topic, 1)
        try:
            folder.until(lambda: "a call of hang is stuck" in pages.get("/healthz")[1])
            assert pages.get("/healthz")[0] == 503
            assert 1 in pages.metrics()["stuck_calls"].values()
        finally:
            (tmp_path / "go").touch()
        folder.until(lambda: pages.get("/healthz")[0] == 200)


@pytest.mark.extended
def test_the_command_line_rest_and_the_console_show_the_version(tmp_path):
    port = free_port()
    with standalone("--http-port", str(port)) as url:
        folder = Folder(tmp_path, JOBS, url, "jobs")
        with folder.worker("--http-port", "0"):
            Pages(folder)
            command = [sys.executable, "-m", "magnetar", "admin", "subscriptions", "stats"]
            printed = subprocess.check_output([*command, "jobs", "caches", "--url", url], text=True)
            rest, console = (
                fetch(f"127.0.0.1:{port}", path)[1]
                for path in (
                    "/admin/v2/persistent/public/default/jobs/stats",
                    "/console/subscription?topic=jobs&subscription=caches",
                )
            )

    [subscription] = json.loads(rest)["subscriptions"].values()
    assert subscription["consumers"][0]["appVersion"] == "1.4+<b>"
    assert "app 1.4+<b>" in printed
    assert "app 1.4+&lt;b&gt;" in console


def test_a_process_without_handlers_is_healthy_but_not_ready():
    states = [{"version": "", "handlers": []}]

    assert [page(path, lambda: states)[0] for path in ("/healthz", "/readyz")] == [200, 503]


@pytest.mark.parametrize("version", ["1 4", "1\n", "é", "1" * 65, 1.4])
def test_an_invalid_version_is_refused(version):
    with pytest.raises(InvalidArgument, match="invalid version"):
        App(version=version)
