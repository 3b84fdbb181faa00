"""Downloads the jars of a server from Maven Central, and builds its command line."""

from pathlib import Path
from typing import Final

from bench.peers.servers import run_tool, write_properties
from server.local.commands import ROOT

CACHE: Final = ROOT / ".cache" / "peers"
LOGGING: Final = {
    "appender.console.type": "Console",
    "appender.console.name": "console",
    "rootLogger.level": "warn",
    "rootLogger.appenderRef.console.ref": "console",
}


def download(name: str, *artifacts: str, versions_from: str = "") -> str:
    """Download `group:artifact:version` artifacts with their dependencies. Return the class path.

    `versions_from` names a POM that fixes the versions of the dependencies.
    """
    folder = CACHE / name
    if not (folder / "complete").exists():
        imported = versions_from and _dependency(
            versions_from, "<type>pom</type><scope>import</scope>"
        )
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "pom.xml").write_text(
            "<project><modelVersion>4.0.0</modelVersion><groupId>bench</groupId>"
            f"<artifactId>{name}</artifactId><version>1</version><packaging>pom</packaging>"
            f"<dependencyManagement><dependencies>{imported}</dependencies></dependencyManagement>"
            f"<dependencies>{''.join(map(_dependency, artifacts))}</dependencies></project>"
        )
        maven = ["mvn", "-q", "-B", "-f", str(folder / "pom.xml"), "dependency:copy-dependencies"]
        run_tool([*maven, "-DincludeScope=runtime", f"-DoutputDirectory={folder}"])
        (folder / "complete").touch()
    return f"{folder}/*"


def _dependency(coordinates: str, more: str = "") -> str:
    group, artifact, version = coordinates.split(":")
    return (
        f"<dependency><groupId>{group}</groupId><artifactId>{artifact}</artifactId>"
        f"<version>{version}</version>{more}</dependency>"
    )


def java(folder: Path, class_path: str, heap: str, *options: str) -> list[str]:
    """Return the start of a command line, which the name of the main class must follow."""
    logging = write_properties(folder / "log4j2.properties", LOGGING)
    return [
        *("java", f"-Xms{heap}", f"-Xmx{heap}", "-XX:+UseG1GC", *options),
        *(f"-Dlog4j2.configurationFile=file:{logging}", "-cp", class_path),
    ]
