"""`magnetar perf`, which generates open-loop load and measures latencies.

A message's latency is measured from the time when it was scheduled to be sent. If a stall delays
the sender, that delay counts as latency. This avoids coordinated omission.
"""

import json
from typing import Annotated, Any

import typer

from magnetar.cli import completion
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.parsing.units import in_unit

app = typer.Typer(help="Measure throughput and latency in a load test.", no_args_is_help=True)

Topic = Annotated[str, typer.Argument(help="Topic to use.", autocompletion=completion.topics)]
Rate = Annotated[int, typer.Option(min=0, help="Messages per second; 0 means as fast as possible.")]
Size = Annotated[
    int,
    typer.Option(parser=in_unit("size_bytes", 16), metavar="BYTES", help="Message size in bytes."),
]
Seconds = Annotated[
    float,
    typer.Option(
        parser=in_unit("seconds", 0.1, whole=False), metavar="SPAN", help="Duration of the run."
    ),
]
Producers = Annotated[
    int,
    typer.Option(min=1, max=100, help="Number of producers, which share the rate and one process."),
]
Temporary = Annotated[
    bool,
    typer.Option(
        "--temporary", help="Create the topic, which must be new, and delete it at the end."
    ),
]


def _run(url: str, **options: Any) -> None:
    from magnetar.cli.messaging.load import Load, run_load

    typer.echo(json.dumps(run_load(url, Load(**options)), indent=2))


@app.command("produce")
def produce(
    topic: Topic,
    rate: Rate = 0,
    size: Size = 1024,
    seconds: Seconds = 10,
    producers: Producers = 1,
    temporary: Temporary = False,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Publish messages, and print the rate and latencies as JSON."""
    _run(
        url,
        topic=topic,
        rate=rate,
        size=size,
        seconds=seconds,
        producers=producers,
        temporary=temporary,
        consume=False,
    )


@app.command("consume")
def consume(topic: Topic, seconds: Seconds = 10, url: ServiceUrl = DEFAULT_URL) -> None:
    """Read from the earliest message, and print the rate as JSON."""
    _run(url, topic=topic, seconds=seconds, producers=0)


@app.command("e2e")
def end_to_end(
    topic: Topic,
    rate: Rate = 1000,
    size: Size = 1024,
    seconds: Seconds = 10,
    producers: Producers = 1,
    temporary: Temporary = False,
    subscription: Annotated[
        str,
        typer.Option(
            "-s",
            "--subscription",
            help="Acknowledge the messages in this new subscription, and delete it at the end.",
        ),
    ] = "",
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Measure publish and end-to-end latencies, and print them as JSON.

    By default it receives with a reader, so a topic without subscriptions keeps the messages.

    \b
    magnetar perf e2e load-test --temporary --producers 4 --rate 5000
    """
    _run(
        url,
        topic=topic,
        rate=rate,
        size=size,
        seconds=seconds,
        producers=producers,
        temporary=temporary,
        subscription=subscription,
    )
