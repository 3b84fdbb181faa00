"""Downloads Kafka's tools, other clients, and the tests of franz-go and kafka-python."""

import json
import sys
import tarfile
from pathlib import Path
from typing import Final

from bench.peers.servers import kafka, run_tool
from bench.peers.servers.java import download
from server.local.commands import ROOT
from tests.interop.go_suite.suite import compile_tests

BUILT: Final = ROOT / "build" / "interop" / "kafka"
FRANZ_GO: Final = BUILT / "kgo.test"
KAFKA_PYTHON: Final = BUILT / "kafka_python-3.0.13"
PYTHON_PACKAGES: Final = BUILT / "python"
QUIX_STREAMS: Final = BUILT / "quixstreams-3.28.1"
"""It has a folder of its own, because it needs an older confluent-kafka."""
MIRROR_VERSION: Final = "4.3.2"
FLINK_VERSION: Final = "2.2.1"


def tool_jars() -> str:
    return download(f"kafka-tools-{kafka.VERSION}", f"org.apache.kafka:kafka-tools:{kafka.VERSION}")


def streams_jars() -> str:
    artifacts = (
        f"org.apache.kafka:kafka-streams:{kafka.VERSION}",
        "org.slf4j:slf4j-simple:1.7.36",
    )
    return download(f"kafka-streams-{kafka.VERSION}", *artifacts)


def connect_jars() -> str:
    artifacts = (
        f"org.apache.kafka:connect-runtime:{kafka.VERSION}",
        "org.apache.logging.log4j:log4j-slf4j-impl:2.25.5",
    )
    return download(f"connect-runtime-{kafka.VERSION}", *artifacts)


def flink_jars() -> str:
    parts = ("clients", "streaming-java", "connector-base")
    return download(
        f"flink-{FLINK_VERSION}",
        *(f"org.apache.flink:flink-{one}:{FLINK_VERSION}" for one in parts),
        "org.apache.flink:flink-connector-kafka:5.0.0-2.2",
        "org.slf4j:slf4j-simple:1.7.36",
    )


def mirror_jars() -> str:
    return download(
        f"connect-mirror-{MIRROR_VERSION}",
        f"org.apache.kafka:connect-mirror:{MIRROR_VERSION}",
        "org.apache.logging.log4j:log4j-slf4j-impl:2.25.5",
    )


def download_quix_streams() -> None:
    if not QUIX_STREAMS.exists():
        package = QUIX_STREAMS.name.replace("-", "==")
        run_tool([sys.executable, "-m", "pip", "install", f"--target={QUIX_STREAMS}", package])


def download_all() -> None:
    """Download what is missing. This needs the network."""
    download_quix_streams()
    tool_jars()
    streams_jars()
    connect_jars()
    flink_jars()
    mirror_jars()
    kafka.download_server()
    if (BUILT / "complete").exists():
        return
    BUILT.mkdir(parents=True, exist_ok=True)
    run_tool(["npm", "install", "--prefix", str(BUILT), "--ignore-scripts", "kafkajs@2.2.4"])
    pip = [sys.executable, "-m", "pip", "--quiet"]
    packages = ("aiokafka==0.15.0", "pytest-mock", "python-snappy", "xxhash")
    run_tool([*pip, "install", "--no-deps", "--upgrade", f"--target={PYTHON_PACKAGES}", *packages])
    source = ("--no-binary=kafka-python", "--no-deps", f"--dest={BUILT}", "kafka-python==3.0.13")
    run_tool([*pip, "download", *source])
    with tarfile.open(f"{KAFKA_PYTHON}.tar.gz") as archive:
        archive.extractall(BUILT, filter="data")
    # The archive lacks the module that starts servers, which these tests do not need.
    (KAFKA_PYTHON / "test" / "__init__.py").touch()
    stubs = "ExternalService = SpawnedService = lambda *_: None\n"
    (KAFKA_PYTHON / "test" / "service.py").write_text(stubs)
    module = "github.com/twmb/franz-go@v1.22.4"
    found = json.loads(run_tool(["go", "-C", str(BUILT), "mod", "download", "-json", module]))
    compile_tests(Path(found["Dir"], "pkg", "kgo"), FRANZ_GO)
    (BUILT / "complete").touch()
