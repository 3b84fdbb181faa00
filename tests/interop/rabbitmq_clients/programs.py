"""Downloads RabbitMQ's clients, and the tests of those that ship any."""

import json
import os
import shutil
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Final

from bench.peers.servers import rabbitmq, run_tool
from bench.peers.servers.java import download
from server.local.commands import ROOT
from tests.interop.go_suite.suite import compile_tests

BUILT: Final = ROOT / "build" / "interop" / "rabbitmq"
AMQP091_GO: Final = BUILT / "amqp091.test"
GO_SOURCE: Final = BUILT / "amqp091-go"
"""A link to the module in Go's cache."""
KOMBU: Final = BUILT / "kombu-5.7.0"
PY_AMQP: Final = BUILT / "amqp-5.4.2"
AIO_PIKA: Final = BUILT / "aio_pika-10.2.1"
PYTHON_PACKAGES: Final = BUILT / "python"
TOOLS: Final = BUILT / "management"
FLOWER: Final = TOOLS / "python"
RABBIT_HOLE: Final = TOOLS / "bin" / "rabbit-hole"
RABBITMQADMIN: Final = TOOLS / "bin" / "rabbitmqadmin"
_PLUGIN: Final = rabbitmq.PROGRAMS.parent / "plugins" / f"rabbitmq_management-{rabbitmq.VERSION}"
OLD_RABBITMQADMIN: Final = _PLUGIN / "priv" / "www" / "cli" / "rabbitmqadmin"

_WITHOUT_DOCKER: Final = """
import os

def pytest_configure():
    pass

@pytest.fixture(scope="session")
def amqp_direct_url():
    return URL(os.environ["AMQP_URL"] + "/")
"""
"""Replaces the two functions with which aio-pika's tests start a RabbitMQ of their own."""


def client_jars() -> str:
    return download(
        "rabbitmq-jms-3.7.0", "com.rabbitmq.jms:rabbitmq-jms:3.7.0", "org.slf4j:slf4j-simple:1.7.36"
    )


def spring_jars() -> str:
    spring = "org.springframework.amqp:spring-rabbit:4.1.3"
    return download("spring-rabbit-4.1.3", spring, "org.slf4j:slf4j-simple:1.7.36")


def _download_tools() -> None:
    rabbitmq.download_server()  # it has the rabbitmqadmin in Python
    if not RABBITMQADMIN.exists():  # without optimization, this takes a few minutes
        install = ["cargo", "install", "--debug", "--locked", f"--root={TOOLS}"]
        run_tool([*install, "rabbitmqadmin@2.35.0"], os.environ | {"CARGO_PROFILE_DEV_DEBUG": "0"})
    if not (FLOWER / "flower").exists():
        pip = [sys.executable, "-m", "pip", "--quiet", "install", "--no-deps", f"--target={FLOWER}"]
        run_tool([*pip, "flower==2.2.0", "tornado==6.6.2", "humanize==4.17.0", "pytz"])
    with tempfile.TemporaryDirectory() as folder:  # Go adds go.sum
        shutil.copytree(Path(__file__).with_name("go"), folder, dirs_exist_ok=True)
        build = ["go", "-C", folder, "build", "-mod=mod", "-o", str(RABBIT_HOLE)]
        run_tool(build, os.environ | {"CGO_ENABLED": "0"})


def download_all() -> None:
    """Download what is missing. This needs the network."""
    client_jars()
    spring_jars()
    _download_tools()
    if (BUILT / "complete").exists():
        return
    BUILT.mkdir(parents=True, exist_ok=True)
    run_tool(["npm", "install", "--prefix", str(BUILT), "--ignore-scripts", "amqplib@2.4.6"])
    pip = [sys.executable, "-m", "pip", "--quiet"]
    packages = ("aio-pika==10.2.1", "aiomisc-pytest==2.0.0", "shortuuid")
    run_tool([*pip, "install", "--upgrade", f"--target={PYTHON_PACKAGES}", *packages])
    for folder in (KOMBU, PY_AMQP, AIO_PIKA):
        name, version = folder.name.split("-")
        source = (f"--no-binary={name}", "--no-deps", f"--dest={BUILT}", f"{name}=={version}")
        run_tool([*pip, "download", *source])
        with tarfile.open(f"{folder}.tar.gz") as archive:
            archive.extractall(BUILT, filter="data")
    with (AIO_PIKA / "tests" / "conftest.py").open("a") as conftest:
        conftest.write(_WITHOUT_DOCKER)
    module = "github.com/rabbitmq/amqp091-go@v1.17.0"
    found = json.loads(run_tool(["go", "-C", str(BUILT), "mod", "download", "-json", module]))
    GO_SOURCE.unlink(missing_ok=True)
    GO_SOURCE.symlink_to(found["Dir"])
    compile_tests(Path(found["Dir"]), AMQP091_GO, "-tags=integration")
    (BUILT / "complete").touch()
