"""`magnetar worker` as a process, with real signals."""

import os
import re
import signal
from collections import Counter
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from magnetar.testing import wait_until_drained
from tests.client.worker.app_folder import LIMIT_S, Folder, fill
from tests.client.worker.conftest import read_all

JOBS = """
import asyncio, os, signal, time
import magnetar

signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
app = magnetar.App()
TOPIC = os.environ["TOPIC"]

def note(text):
    with open("events", "a") as file:
        file.write(f"{text} {os.getpid()}\\n")

app.on_start(lambda: note("hook start"))
app.on_stop(lambda: note("hook stop"))

@app.on(TOPIC, "plain", dead_letter_policy=magnetar.DeadLetterPolicy(1))
def plain(job: str):
    note(f"began plain-{job}")
    time.sleep(0.05)
    note(f"ended plain-{job}")

@app.on(TOPIC, "async", dead_letter_policy=magnetar.DeadLetterPolicy(1))
async def asynchronous(job: str):
    note(f"began async-{job}")
    await asyncio.sleep(0.05)
    note(f"ended async-{job}")
"""


@pytest.fixture
def folder(tmp_path, url, topic):
    return Folder(tmp_path, JOBS, url, topic)


@pytest.mark.parametrize(
    ("stop", "processes", "times"),
    [
        (signal.SIGTERM, 1, 2),
        (signal.SIGINT, 1, 1),
        (signal.SIGTERM, 2, 1),
        pytest.param(signal.SIGINT, 2, 1, marks=pytest.mark.extended),
        pytest.param(signal.SIGTERM, 1, 20, marks=[pytest.mark.slow, pytest.mark.timeout(600)]),
    ],
)
@pytest.mark.extended
def test_a_stop_cuts_off_and_repeats_no_job(folder, client, topic, stop, processes, times):
    jobs = 20_000 if times > 2 else 5_000
    fill(client, topic, jobs)
    for turn in range(1, times + 1):
        with folder.worker("--concurrency", "4", "--processes", str(processes)) as process:
            folder.until(lambda turn=turn: len(folder.pids("start")) == turn * processes)
            pids = set(folder.pids("start")[-processes:])
            folder.until(lambda pids=pids: pids <= {pid for _, pid in folder.events("ended")})
            process.send_signal(stop)
            assert process.wait(LIMIT_S) == 0, folder.log

    ended = Counter(job for job, _ in folder.events("ended"))
    assert Counter(job for job, _ in folder.events("began")) == ended
    assert set(ended.values()) == {1}
    assert sorted(folder.pids("stop")) == sorted(folder.pids("start"))
    for name in ("plain", "async"):
        done = sum(job.startswith(name) for job in ended)
        assert client.admin.subscriptions.stats(topic, name).backlog_messages == jobs - done
        assert read_all(client, f"{topic}-{name}-dead") == []


@pytest.mark.extended
@pytest.mark.parametrize("kill", [signal.SIGKILL, signal.SIGTERM])
def test_a_killed_process_is_restarted_and_none_outlives_its_parent(folder, kill):
    with folder.worker("--processes", "2") as process:
        folder.until(lambda: len(folder.pids("start")) == 2)
        os.kill(folder.pids("start")[0], kill)
        folder.until(lambda: len(folder.pids("start")) == 3)
        process.kill()

        folder.until(lambda: set(folder.pids("stop")) >= set(folder.pids("start")[1:]))


@pytest.mark.extended
def test_a_handler_that_hangs_does_not_keep_the_process(tmp_path, url, client, topic):
    program = f"""{JOBS}
magnetar.worker.processes.EXIT_TIMEOUT_S = 0.1

@app.on(TOPIC, "hangs", stop_timeout_s=0)
def hang(job: str):
    note("hangs now")
    time.sleep(3_600)
"""
    folder = Folder(tmp_path, program, url, topic)
    fill(client, topic, 1)
    with folder.worker() as process:
        folder.until(lambda: folder.events("hangs"))
        process.terminate()

        assert process.wait(LIMIT_S) == 1

    assert "a handler is still running" in folder.log


@pytest.mark.extended
def test_a_second_interrupt_kills_all_processes(tmp_path, url, client, topic):
    program = f"""{JOBS}
@app.on_stop
async def linger():
    note("lingers now")
    await asyncio.sleep(3_600)
"""
    folder = Folder(tmp_path, program, url, topic)
    with folder.worker("--processes", "2") as process:
        folder.until(lambda: len(folder.pids("start")) == 2)
        process.send_signal(signal.SIGINT)
        folder.until(lambda: len(folder.events("lingers")) == 2)
        process.send_signal(signal.SIGINT)

        assert process.wait(LIMIT_S) == 1

    assert not any(Path(f"/proc/{pid}").exists() for pid in folder.pids("start"))


@pytest.mark.extended
def test_the_pages_are_served(folder, client, topic):
    def get(path, host="worker.example"):
        request = Request(f"http://{address}{path}", headers={"Host": host})
        with build_opener(ProxyHandler({})).open(request) as response:
            return response.read().decode()

    fill(client, topic, 3)
    with folder.worker("--http-port", "0", "--allowed-host", "worker.example"):
        address = folder.until(lambda: re.search(r"metrics are at (\S+)\n", folder.log))[1]
        for name in ("plain", "async"):
            wait_until_drained(client, topic, name)

        assert get("/healthz") == get("/readyz") == "ok\n"
        assert re.findall(r"^magnetar_worker_handled_total.* (\d+)\.0$", get("/metrics"), re.M) == [
            *"33"
        ]
        with pytest.raises(HTTPError, match="403") as refused:
            get("/metrics", "page.example")
        refused.value.close()


@pytest.mark.extended
@pytest.mark.parametrize(
    ("target", "program", "options", "problem"),
    [
        ("jobs.py", "", [], "write MODULE:NAME"),
        ("absent:app", "", [], "there is no module 'absent'"),
        ("jobs:app", "app = 1", [], "is not a magnetar.App"),
        ("jobs:app", "import absent_library", [], r'jobs.py", line 1(.|\n)*absent_library'),
        ("jobs:app", "import magnetar\nmagnetar.App().on('t', 's', x=1)", [], 'jobs.py", line 2'),
        ("jobs:app", "import magnetar\napp = magnetar.App()", ["--processes", "2"], "no handler"),
    ],
)
def test_an_app_that_cannot_run_ends_the_worker(tmp_path, target, program, options, problem):
    folder = Folder(tmp_path, program, "magnetar://127.0.0.1:1", "")

    with folder.worker(*options, target=target) as process:
        assert process.wait(LIMIT_S) == 1

    assert re.search(problem, folder.log)


@pytest.mark.extended
def test_the_app_can_choose_the_multiprocess_mode_of_its_own_metrics(tmp_path, url, topic):
    program = f"""{JOBS}
os.environ["PROMETHEUS_MULTIPROC_DIR"] = os.getcwd()
import prometheus_client

prometheus_client.Counter("jobs", "Jobs.").inc()
"""
    folder = Folder(tmp_path, program, url, topic)
    with folder.worker("--http-port", "0"):
        [pid] = folder.until(lambda: folder.pids("start"))

    assert (tmp_path / f"counter_{pid}.db").exists()
