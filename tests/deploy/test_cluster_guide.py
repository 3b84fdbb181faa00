"""The production guide, run as it is written on Debian machines in namespaces.

A script stands in for systemd, `cp` for `scp`, and the machines share one run of the installation.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.conftest import REPOSITORY
from tests.deploy.guides import blocks
from tests.deploy.machines import LIMIT_S, Machine, create_debian, install, running_machines
from tests.deploy.stranger import REFUSED
from tests.installation.conftest import clone
from tests.programs import needs
from tests.releases import COMMITS, extract

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(2_400),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
    needs("mmdebstrap", "micromamba", "unshare", "nsenter", "ip", "ss"),
]

__all__ = ["clone"]

REQUIREMENT = re.compile(r'"magnetar\[server\] @ git\+https://git\.example\.com/[^"]+"')
LOCAL = '"magnetar[server] @ git+file://localhost/srv/{}.git"'
PUBLIC = {
    2181: {"ruok", "srvr"},
    3181: set(),
    6650: {"Health.Check", "Health.Watch", "Broker.Hello"},
    8000: {"GET /", "GET /healthz", "GET /readyz"},
    8080: {
        "GET /", "GET /healthz", "GET /readyz", "GET /status.html", "GET /docs",
        "GET /openapi.json", "GET /admin/v2/brokers/health", "GET /admin/v2/brokers/ready",
    },
}  # fmt: skip
WAIT = """. /etc/magnetar/environment
until curl -fs http://$MAGNETAR_BOOKIE_HOST:8000/readyz; do sleep 1; done
until curl -fs http://$MAGNETAR_BROKER_HOST:8080/readyz; do sleep 1; done"""
JOIN_ZOOKEEPER = """cd $(mktemp -d); echo 4 > myid
printf '%s\\n' tickTime=1000 initLimit=10 syncLimit=5 dataDir=$PWD clientPort=2181 \\
    admin.enableServer=false peerType=observer server.4=10.0.0.4:2888:3888:observer > zoo.cfg
for n in 1 2 3; do echo server.$n=10.0.0.$n:2888:3888; done >> zoo.cfg
timeout 30 /usr/share/zookeeper/bin/zkServer.sh start-foreground $PWD/zoo.cfg >/dev/null 2>&1 ||
    [ $? = 124 ]
grep -rl cluster_key version-2 || true"""
ENFORCE = """for SERVER in BROKER BOOKIE; do
    printf "MAGNETAR_${SERVER}_%s\\n" ACCESS_CONTROL=enforce SUPERUSER=root TOKEN_KEY=/etc/token.key
    echo MAGNETAR_${SERVER}_ALLOW_OPEN_METADATA=true
done >> /etc/magnetar/environment
chown magnetar /etc/token.key"""
CLIENT = """export MAGNETAR_TOKEN=$(magnetar token create root --key /etc/token.key)
/opt/magnetar/bin/python - > /tmp/client.log 2>&1 <<'END' &
import os, time
from magnetar import InitialPosition
from magnetar.sync import Client
with Client("magnetar://10.0.0.1:6650,10.0.0.2:6650,10.0.0.3:6650") as client:
    producer, sent, longest_s = client.create_producer("numbers"), [], 0
    while not os.path.exists("/tmp/stop"):
        sent.append(b"%d" % len(sent))
        start_s = time.monotonic()
        producer.send(sent[-1])
        longest_s = max(longest_s, time.monotonic() - start_s)
        time.sleep(0.05)
    reader = client.create_reader("numbers", InitialPosition.Earliest)
    assert [reader.read_next().data for _ in sent] == sent and not reader.has_message_available()
    print(f"all {len(sent)} messages are stored once; the longest send took {longest_s:.1f} s")
END
echo $! > /tmp/client.pid"""
STOP_CLIENT = """touch /tmp/stop
while kill -0 $(cat /tmp/client.pid) 2>/dev/null; do sleep 1; done; cat /tmp/client.log"""


def install_by_guide(root: Path, repository: Path) -> None:
    create_debian(root)
    install(root, blocks(REPOSITORY, "installing.md", "## Python")[0])
    shutil.copytree(repository, root / "srv/magnetar.git")
    shutil.copytree(repository / "deploy/systemd", root / "tmp/systemd")
    install(root, REQUIREMENT.sub(LOCAL.format("magnetar"), blocks(repository, "cluster.md")[0]))


@contextmanager
def servers_and_stranger(debian: Path, folder: Path) -> Iterator[tuple[list[Machine], Machine]]:
    with running_machines(debian, folder, 4) as (*servers, stranger):
        yield servers, stranger


def on_each(machines: list[Machine], script: str) -> None:
    for number, machine in enumerate(machines, 1):
        machine.run(script.replace("NUMBER=1", f"NUMBER={number}"))


def served_to(stranger: Machine, server: Machine) -> dict[int, dict[str, str]]:
    """Return for each port the answers that are not refusals."""
    command = [*stranger.in_network, sys.executable, "-m", "tests.deploy.stranger", server.address]
    printed, served = subprocess.check_output(command, cwd=REPOSITORY, timeout=LIMIT_S), {}
    for port, answers in json.loads(printed).items():
        served[int(port)] = {name: text for name, text in answers.items() if text != REFUSED}
        print(f"{server.address}:{port} answered, of {len(answers)}: {[*served[int(port)]]}")
    return served


def assert_closed(servers: list[Machine], stranger: Machine) -> None:
    for server in servers:
        served = served_to(stranger, server)
        print(f"{server.address} listens on {sorted(server.ports())}")
        assert {port: set(answers) for port, answers in served.items()} == PUBLIC
        assert server.ports() <= {*PUBLIC, 2888, 3888}
    assert not stranger.run(JOIN_ZOOKEEPER)


@pytest.fixture
def debian(tmp_path: Path, clone: Path) -> Path:
    install_by_guide(tmp_path / "debian", clone)
    return tmp_path / "debian"


def test_a_stranger_gets_only_health_checks_and_documentation(debian, tmp_path):
    _, share, configure, create, start, check = blocks(REPOSITORY, "cluster.md")
    admit = blocks(REPOSITORY, "access_control.md", "## Give an application access")[0]
    with servers_and_stranger(debian, tmp_path) as (servers, stranger):
        first, *others = servers
        first.run(share)
        for other in others:
            first.copy_to(other, "/etc/magnetar")
        on_each(servers, configure)
        first.run(create)
        on_each(servers, start)
        on_each(servers, WAIT)

        printed = others[0].run(f"{check}{admit}")

        print(printed)
        assert "ready\n1 message is durable\nhello\n" in printed
        assert len(set(re.findall(r"\b(?:bookie|broker)\d", printed))) == 6
        assert_closed(servers, stranger)


@pytest.fixture
def older_debian(tmp_path: Path, clone: Path) -> Path:
    """A machine with 0.7.0, and with the wheels of this tree because it cannot download later."""
    root, release = tmp_path / "debian", tmp_path / "release"
    extract(COMMITS["0.7.0"], release)
    commit = "git init -q; git add .; git -c user.name=T -c user.email=t@example.com commit -qm x"
    subprocess.run(commit, shell=True, cwd=release, check=True)
    install_by_guide(root, release)
    shutil.copytree(clone, root / "srv/new.git")
    install(root, f"python3.14 -m pip wheel -w /srv/wheels {LOCAL.format('new')}")
    return root


def test_a_cluster_with_open_metadata_is_closed_and_upgraded_while_a_client_runs(
    older_debian, tmp_path
):
    extract(COMMITS["0.6.0"], tmp_path / "guide", "docs")  # the last one without a login
    _, zoo, configure, elect, create, start, _ = blocks(tmp_path / "guide", "cluster.md")
    login, *rounds, protect = blocks(REPOSITORY, "access_control.md", "## Close the metadata")[:5]
    offline = '--no-index --find-links /srv/wheels "magnetar[server]"'
    upgrade = REQUIREMENT.sub(offline, blocks(REPOSITORY, "upgrading.md")[0])
    install(older_debian, "rm -f /etc/token.key; magnetar token create-key /etc/token.key")
    install(older_debian, "mkdir -p /etc/magnetar")
    with servers_and_stranger(older_debian, tmp_path) as (servers, stranger):
        first, *others = servers
        on_each(servers, zoo + configure + elect + ENFORCE)
        first.run(create)
        on_each(servers, start)
        on_each(servers, WAIT)
        stranger.run(CLIENT)
        assert "cluster_key" in served_to(stranger, first)[2181]["get /cluster"]
        assert stranger.run(JOIN_ZOOKEEPER)

        first.run(login)
        for other in others:
            first.copy_to(other, "/etc/magnetar/login")
        for script in rounds:
            on_each(servers, script)
        print(first.run(protect))
        on_each(servers, upgrade)

        print(printed := stranger.run(STOP_CLIENT))
        assert "messages are stored once" in printed
        assert "0.7.0" not in first.run("magnetar --version")
        assert_closed(servers, stranger)
