"""`magnetar from-kafka prepare`, `check` and `finish`."""

import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from magnetar.abridge import quoted
from magnetar.cli.parsing.units import in_unit
from magnetar.cli.printing import line
from magnetar.errors import InvalidArgument, NotSupported

if TYPE_CHECKING:
    from magnetar.cli.from_kafka.move import Move

app = typer.Typer(help="Prepare, check and finish a move from Kafka.", no_args_is_help=True)

Topics = Annotated[list[str], typer.Argument(metavar="TOPIC...", help="Topics to move.")]
Kafka = Annotated[str, typer.Option(metavar="SERVERS", help="Kafka's bootstrap.servers.")]
Magnetar = Annotated[str, typer.Option(metavar="SERVERS", help="Magnetar's bootstrap.servers.")]
Settings = Annotated[
    Path | None,
    typer.Option(metavar="FILE", help="librdkafka's settings for that side, such as SASL and TLS."),
]
TopicConfigs = Annotated[
    list[str] | None,
    typer.Option(metavar="NAME=VALUE", help="Use this config instead of Kafka's. Repeatable."),
]
Groups = Annotated[
    list[str] | None,
    typer.Option(metavar="NAME", help="Move only this group instead of all. Repeatable."),
]
State = Annotated[
    Path | None,
    typer.Option(metavar="FILE", help="Remember what has been compared, and continue there."),
]
AllowDuplicates = Annotated[
    bool, typer.Option("--allow-duplicates", help="Accept a copy with more records than Kafka.")
]


@app.command()
def prepare(
    topics: Topics,
    kafka: Kafka,
    magnetar: Magnetar,
    kafka_config: Settings = None,
    magnetar_config: Settings = None,
    topic_config: TopicConfigs = None,
) -> None:
    """Create the topics, before MirrorMaker starts.

    Until the move is finished, they keep every record and its timestamp.
    """
    with _moving(topics, (kafka, kafka_config), (magnetar, magnetar_config), topic_config) as move:
        move.prepare()
    line("The topics are ready. Start MirrorMaker.")


@app.command()
def check(
    topics: Topics,
    kafka: Kafka,
    magnetar: Magnetar,
    kafka_config: Settings = None,
    magnetar_config: Settings = None,
    topic_config: TopicConfigs = None,
    group: Groups = None,
    state: State = None,
    allow_duplicates: AllowDuplicates = False,
    wait_s: Annotated[
        float,
        typer.Option(
            parser=in_unit("wait_s", 0, whole=False),
            metavar="DURATION",
            help="How long the copy may make no progress.",
        ),
    ] = 120,
) -> None:
    """Compare records, groups and configs, and change nothing.

    It waits for the records that Kafka has now, so the applications can keep running. The exit
    status is 1 if there is a problem.
    """
    sides = (kafka, kafka_config), (magnetar, magnetar_config)
    with _moving(topics, *sides, topic_config, group, state, allow_duplicates) as move:
        move.check(wait_s)
    line("The copy has caught up. Do not use it before `magnetar from-kafka finish`.")


@app.command()
def finish(
    topics: Topics,
    kafka: Kafka,
    magnetar: Magnetar,
    kafka_config: Settings = None,
    magnetar_config: Settings = None,
    topic_config: TopicConfigs = None,
    group: Groups = None,
    state: State = None,
    allow_duplicates: AllowDuplicates = False,
) -> None:
    """Compare again, and set the offsets and configs.

    Stop the applications and MirrorMaker first. The exit status is 0 only if the applications can
    start in Magnetar.
    """
    sides = (kafka, kafka_config), (magnetar, magnetar_config)
    with _moving(topics, *sides, topic_config, group, state, allow_duplicates) as move:
        move.finish()
    line("The move is finished. Start the applications with Magnetar's address.")


def _overrides(assignments: list[str]) -> dict[str, str]:
    overrides = {}
    for text in assignments:
        name, separator, value = map(str.strip, text.partition("="))
        if not (name and separator):
            raise InvalidArgument(f"invalid --topic-config {quoted(text)}; write NAME=VALUE")
        overrides[name] = value
    return overrides


@contextmanager
def _moving(
    topics: list[str],
    kafka: tuple[str, Path | None],
    magnetar: tuple[str, Path | None],
    topic_configs: list[str] | None,
    groups: list[str] | None = None,
    state_file: Path | None = None,
    allow_duplicates: bool = False,
) -> Iterator[Move]:
    if find_spec("confluent_kafka") is None:
        raise NotSupported("this command needs confluent-kafka; install the extra magnetar[kafka]")
    from magnetar.cli.from_kafka.cluster import Cluster
    from magnetar.cli.from_kafka.files import read_settings, read_state, write_state
    from magnetar.cli.from_kafka.move import Move, Unsafe

    for topic in topics:
        if not re.fullmatch(r"[-.\w]{1,249}", topic, re.ASCII):
            raise InvalidArgument(f"invalid topic {quoted(topic)}; separate plain names by spaces")
    if not all((kafka[0], magnetar[0], *(groups or ()))):
        raise InvalidArgument("--kafka, --magnetar or --group is empty; give it a value")
    overrides = _overrides(topic_configs or [])
    source_settings = read_settings(kafka[1])
    target_settings = read_settings(magnetar[1])
    state = read_state(state_file)
    write_state(state_file, state)  # fails now instead of after the comparison
    with (
        closing(Cluster("Kafka", kafka[0], source_settings)) as source,
        closing(Cluster("Magnetar", magnetar[0], target_settings)) as target,
    ):
        try:
            yield Move(
                source,
                target,
                topics,
                overrides=overrides,
                groups=groups or (),
                state=state,
                allow_duplicates=allow_duplicates,
                report=line,
            )
        except Unsafe as unsafe:
            for problem in unsafe.args:
                line(f"problem: {problem}")
            raise typer.Exit(1) from None
        finally:
            write_state(state_file, state)
