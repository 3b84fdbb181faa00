"""The manual's upgrade from the last release, on three hosts with two brokers and two bookies each.

A host is a folder and a loopback address. `systemctl.py` stands in for systemd, and runs that
release's unit files. The hosts share one ZooKeeper, and one installation of the new release.
"""

import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from magnetar import AuthenticationToken, InitialPosition, __version__, sync
from tests.conftest import REPOSITORY
from tests.deploy import systemctl
from tests.deploy.guides import blocks
from tests.installation.conftest import clone
from tests.releases import unpack
from tests.server.metadata_login import LOGIN, login_file
from tests.zookeeper_server import running_zookeeper

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_800)]

__all__ = ["clone"]

LIMIT_S = 600
TOPICS = 6
PORTS = {"bookie": 8000, "bookie@01": 8201, "broker": 8080, "broker@01": 8101}
UNITS = [f"magnetar-{name}" for name in PORTS]
OLD_PROGRAM = """#!{python}
import sys
sys.path[:0] = {paths}
from magnetar.__main__ import main
main()
"""


def until(is_true: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + LIMIT_S
    while not is_true():
        assert time.monotonic() < deadline_s
        time.sleep(0.1)


class Host:
    def __init__(self, root: Path, address: str, release: Path) -> None:
        self.root, self.address = root, address
        self.program = root / "opt/magnetar/bin/magnetar"
        self.settings = root / "etc/magnetar/environment"
        for folder in ("run", "var/log", "bin", "etc/magnetar", "opt/magnetar/bin"):
            (root / folder).mkdir(parents=True)
        shutil.copytree(release / "deploy/systemd", root / "etc/systemd/system")
        paths = [str(release), str(release / "client")]
        self.program.write_text(OLD_PROGRAM.format(python=sys.executable, paths=paths))
        stand_in = f'#!/bin/sh\nexec {sys.executable} -IS {systemctl.__file__} "$@"\n'
        (root / "bin/systemctl").write_text(stand_in)
        (root / "bin/python3.14").symlink_to(Path(sys.executable).resolve())
        for program in (self.program, root / "bin/systemctl"):
            program.chmod(0o755)

    def run(self, script: str, status: int = 0) -> str:
        own = {"HOST_FOLDER": str(self.root), "PATH": f"{self.root}/bin:{os.environ['PATH']}"}
        done = subprocess.run(
            ["bash", "-ec", systemctl.below(str(self.root), script)], text=True, timeout=LIMIT_S,
            env={**os.environ, "PYTHONPATH": "", **own}, cwd=self.root,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip
        assert done.returncode == status, done.stdout
        return done.stdout

    def pids(self) -> dict[str, int]:
        return {unit: int((self.root / f"run/{unit}.pid").read_text()) for unit in UNITS}

    def page(self, name: str, path: str) -> str:
        try:
            with urlopen(f"http://{self.address}:{PORTS[name]}{path}", timeout=LIMIT_S) as page:
                return page.read().decode()
        except HTTPError as error:
            error.close()
        except OSError:
            pass
        return ""

    def versions(self) -> set[str]:
        return {re.search(r", version (\S+)", self.page(name, "/"))[1] for name in PORTS}


@contextmanager
def checked_load(client: sync.Client, hosts: list[Host]) -> Iterator[None]:
    """Send and receive on several topics, and check that one server at most is down at a time."""
    stop = threading.Event()

    def exchange(topic: str) -> tuple[int, float]:
        consumer, producer = client.subscribe(topic, "s"), client.create_producer(topic)
        sent, longest_s = [], 0.0
        while not stop.wait(0.1):
            sent.append(b"%d" % len(sent))
            start_s = time.monotonic()
            producer.send(sent[-1])
            longest_s = max(longest_s, time.monotonic() - start_s)
            while (message := consumer.receive(LIMIT_S * 1000)).data != sent[-1]:
                assert message.data in sent  # it comes again after a move of the topic
        reader = client.create_reader(topic, InitialPosition.Earliest)
        assert [reader.read_next().data for _ in sent] == sent
        assert not reader.has_message_available()
        return len(sent), longest_s

    def most_down() -> int:
        def down() -> set[tuple[str, str]]:
            return {(x.address, one) for x in hosts for one in PORTS if not x.page(one, "/readyz")}

        most = 0
        while not stop.wait(0.5):
            most = max(most, len(down() & down()))  # a single pass may see two restarts
        return most

    with ThreadPoolExecutor(TOPICS + 1) as pool:
        exchanges = [pool.submit(exchange, f"numbers-{number}") for number in range(TOPICS)]
        watch = pool.submit(most_down)
        try:
            yield
        finally:
            stop.set()
    counts, times_s = zip(*(one.result() for one in exchanges), strict=True)
    print(f"{sum(counts)} messages are stored once; the longest send took {max(times_s):.1f} s")
    assert min(counts) > 0 and watch.result() == 1


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[list[Host]]:
    unpack("0.7.0", tmp_path / "release")
    network = f"127.{secrets.randbelow(200) + 20}.{secrets.randbelow(256)}"
    made = [Host(tmp_path / f"host{x}", f"{network}.{x}", tmp_path / "release") for x in (1, 2, 3)]
    with ExitStack() as stack:
        zookeeper = stack.enter_context(running_zookeeper(tmp_path / "zookeeper", (LOGIN,)))
        url, login, key = f"zk://{zookeeper.address}/a", login_file(tmp_path), tmp_path / "key"
        made[0].run(f"""/opt/magnetar/bin/magnetar token create-key {key}
            /opt/magnetar/bin/magnetar token create root --key {key} > {tmp_path}/token
            /opt/magnetar/bin/magnetar cluster init --metadata {url} --metadata-credentials {login}
        """)
        for number, host in enumerate(made, 1):
            lines = [f"METADATA={url}", f"BOOKIE_DATA={host.root}/var/lib/magnetar/bookie"]
            for kind in ("BROKER", "BOOKIE"):
                own = f"HOST={host.address} ID={kind.lower()}{number} ACCESS_CONTROL=enforce"
                own += f" TOKEN_KEY={key} SUPERUSER=root METADATA_CREDENTIALS={login}"
                lines += [f"{kind}_{one}" for one in own.split()]
            host.settings.write_text("".join(f"MAGNETAR_{line}\n" for line in lines))
            stack.callback(host.run, f"systemctl stop {' '.join(UNITS)}")
            host.run(f"systemctl enable --now {' '.join(UNITS)}")
            until(lambda host=host: all(host.page(name, "/readyz") for name in PORTS))
        yield made


def test_three_hosts_are_upgraded_while_clients_run(hosts, clone, tmp_path):
    first, second, third = hosts
    revision = subprocess.check_output(["git", "-C", clone, "rev-parse", "HEAD"], text=True).strip()
    script = blocks(REPOSITORY, "upgrading.md")[0].replace("REVISION", revision)
    *install, upgrade = script.splitlines()
    first.run(
        "\n".join(install).replace("https://git.example.com", f"file://localhost{clone.parent}")
    )
    for host in (second, third):
        (host.root / f"opt/magnetar-{revision}").symlink_to(first.root / f"opt/magnetar-{revision}")
    url = "magnetar://" + ",".join(f"{host.address}:6650" for host in hosts)
    token = AuthenticationToken((tmp_path / "token").read_text().strip())

    with sync.Client(url, authentication=token) as client, checked_load(client, hosts):
        # A misspelled setting refuses the upgrade, which then changes nothing.
        settings, before = first.settings.read_text(), first.pids()
        first.settings.write_text(f"{settings}MAGNETAR_BROKER_MAINTENANCE_INTERVALL_S=5\n")
        refusal = first.run(upgrade, status=1)
        print(refusal)
        assert "magnetar-broker@01.service: " in refusal and "MAINTENANCE_INTERVALL_S" in refusal
        assert first.pids() == before and not first.program.is_symlink()
        first.settings.write_text(settings)

        # No bookie is stopped while another one is down, even if that one is still registered.
        os.kill(third.pids()["magnetar-bookie@01"], signal.SIGKILL)
        assert "bookie bookie3-01 " in first.run(f"{upgrade} --timeout-s 2", status=1)
        assert first.pids() == before

        # The first host waits, until the upgrade of the third one has started that bookie.
        with ThreadPoolExecutor() as pool:
            print(*pool.map(lambda host: host.run(upgrade), (first, third)), sep="\n")
        [mixed] = [one for one in client.admin.diagnose() if one.code == "releases_differ"]
        assert mixed.problem.endswith(
            "broker broker2, broker broker2-01, bookie bookie2, bookie bookie2-01"
        )
        assert "restarting" not in first.run(upgrade)
        print(first.run(f"{upgrade} --undo"))
        assert first.versions() == {"0.7.0"}
        for host in (first, second):
            print(host.run(upgrade))

        assert all(host.versions() == {__version__} for host in hosts)
        assert "releases_differ" not in [one.code for one in client.admin.diagnose()]

    fsck = "/opt/magnetar/bin/magnetar fsck --metadata-credentials"
    print(first.run(f"set -a; . /etc/magnetar/environment; {fsck} {login_file(tmp_path)} --repair"))
