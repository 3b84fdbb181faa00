"""The scripts that build and start the containers, run without an engine."""

import fcntl
import hashlib
import os
import re

import pytest

from server.local.download import download
from tests.deploy.compose_file import DEPLOY
from tests.deploy.stub_programs import program, run
from tests.programs import needs
from tests.releases import git


@pytest.mark.extended
@needs("flock")
@pytest.mark.parametrize(
    ("container", "in_use", "expected"),
    [
        (2, "13", "2 --id=bookie-2"),
        (4, "123", "more/4 --id=bookie-4"),
        (4, "23", "1 --id=bookie-1"),
        (1, "123", ""),
    ],
)
def test_a_bookie_takes_its_own_disk_or_that_of_a_removed_container(
    tmp_path, request, container, in_use, expected
):
    for number in "123":
        (tmp_path / number / "log").mkdir(parents=True)
    for number in in_use:
        descriptor = os.open(tmp_path / number, os.O_RDONLY)
        request.addfinalizer(lambda held=descriptor: os.close(held))
        fcntl.flock(descriptor, fcntl.LOCK_EX)
    program(tmp_path, "getent", f"echo 10.0.0.9 magnetar-bookie-{container}.magnetar_default")
    program(tmp_path, "magnetar", 'printf %s "${MAGNETAR_BOOKIE_DATA#"$DISKS"/} $2"')

    done = run(
        tmp_path,
        DEPLOY / "image/start-replica",
        "bookie",
        DISKS=str(tmp_path),
        UNUSED_DISK_WAIT_S="0",
    )

    assert (done.stdout, done.returncode) == (expected, 0 if expected else 1), done.stderr


@pytest.mark.parametrize(
    ("replica", "expected"),
    [
        ("2", "shop-broker-2 broker --id=broker-2 --kafka-listener=a=127.0.0.1:7002@7000\n"),
        ("3", ""),
    ],
)
def test_a_broker_takes_its_port_of_a_listener_s_range(tmp_path, replica, expected):
    program(tmp_path, "getent", "echo 127.0.0.9 shop-broker-2.shop_default")
    program(tmp_path, "magnetar", 'echo $MAGNETAR_BROKER_ADVERTISED "$@"')
    variables = {"REPLICA": replica, "KAFKA_LISTENER": "a=127.0.0.1:7001-7002@7000"}

    done = run(tmp_path, DEPLOY / "image/start-replica", "broker", **variables)

    assert (done.stdout, done.returncode) == (expected, 0 if expected else 2), done.stderr


@needs("getent")
def test_zookeeper_knows_every_login_of_the_file(tmp_path):
    script = (DEPLOY / "image/start-zookeeper").read_text()
    moved = script.replace("/tmp/", f"{tmp_path}/").replace("while sleep 2", "while false")
    (tmp_path / "start").write_text(moved.replace("/etc/magnetar-zookeeper", f"{DEPLOY}/image"))
    (tmp_path / "login").write_bytes(b'\xef\xbb\xbfnew : a"b\\c=$d:e \r\n\n# gone:x\nold:secret')
    program(tmp_path, "java", 'echo "$@"')

    done = run(tmp_path, "sh", tmp_path / "start", ZOOKEEPER_LOGIN=str(tmp_path / "login"))

    sections = dict(
        re.findall(r"(?s)(\w+) { \S+ required (.*?); };", (tmp_path / "jaas.conf").read_text())
    )
    new = r'"a\"b\\c=$d:e"'
    assert sections == {
        "Server": f'user_new={new}\nuser_old="secret"',
        "QuorumServer": sections["Server"],
        "QuorumLearner": f'username="new" password={new}',
    }
    assert "-Dzookeeper.fips-mode=false" in done.stdout


@needs("openssl")
def test_a_certificate_follows_its_hosts_unless_it_is_the_operators_own(tmp_path):
    def certificate_for(hosts):
        done = run(tmp_path, DEPLOY / "image/create-certificate", tmp_path, "shop", hosts)
        assert done.returncode == 0, done.stderr
        return (tmp_path / "node.pem").read_text()

    def is_valid_for(host):
        files = "-CAfile", tmp_path / "trusted.pem", tmp_path / "node.pem"
        return not run(tmp_path, "openssl", "verify", "-verify_hostname", host, *files).returncode

    first = certificate_for("")
    (tmp_path / "trusted.pem").write_text((tmp_path / "ca.pem").read_text())
    assert is_valid_for("shop-bookie-12") and not is_valid_for("mq.example.com")
    assert certificate_for("") == first

    second = certificate_for("*.example.com, ::1 127.0.0.2")
    assert is_valid_for("mq.example.com")

    (tmp_path / "ca.pem").write_text("another authority")
    assert certificate_for("") == second


def test_building_the_images_needs_only_docker(tmp_path):
    program(tmp_path, "docker", 'echo "$@"')

    done = run(tmp_path, DEPLOY / "build-images.sh")

    assert re.findall(r"^build .*BASE=(\S+) .*--tag (\S+)", done.stdout, re.MULTILINE) == [
        ("python:3.14-slim-trixie", "magnetar:latest"),
        ("python:3.14-slim-trixie", "magnetar-zookeeper:latest"),
    ]


def test_a_jar_with_another_checksum_is_refused_and_changes_nothing(tmp_path):
    jars, listing = tmp_path / "jars", tmp_path / "jars.txt"
    jars.mkdir()
    (jars / "old.jar").touch()
    listing.write_text(f"# a comment\n\n{hashlib.sha256(b'right').hexdigest()} new.jar\n")

    (tmp_path / "new.jar").write_bytes(b"wrong")
    with pytest.raises(SystemExit, match="SHA-256"):
        download(jars, listing, tmp_path.as_uri())
    assert os.listdir(jars) == ["old.jar"]

    (tmp_path / "new.jar").write_bytes(b"right")
    download(jars, listing, tmp_path.as_uri())
    assert os.listdir(jars) == ["new.jar"]


def test_scripts_keep_their_line_ends_in_any_checkout():
    shown = git("check-attr", "eol", "deploy/image/probe", "scripts/setup").decode()

    assert shown.count("eol: lf") == 2
