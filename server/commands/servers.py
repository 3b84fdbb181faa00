"""The commands of the servers. `server.parts` and `server.storage_parts` run the servers."""

import gc
import os
from pathlib import Path
from typing import Annotated, Any

import typer

from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.operating.option_groups import with_options
from magnetar.cli.options import LogFormat, LogLevel, LogStyle
from magnetar.cli.parsing.option_sources import ServerCommand, variables_of
from magnetar.cli.parsing.settings_file import use_file
from magnetar.cli.parsing.units import in_unit
from magnetar.cli.server_packages import require_libraries
from server.commands.access_options import ACCESS_OPTIONS, SECRETS_KEY, require_access_choice
from server.commands.store_options import STORE_OPTIONS
from server.commands.tls_options import (
    ALLOW_OPEN_METADATA,
    CERTIFICATE_OPTIONS,
    METADATA_CREDENTIALS,
    PLAIN_STORAGE,
    TLS_OPTIONS,
    TLS_PORT,
)

LOOPBACK = "127.0.0.1"
USUAL_PORTS = {"pulsar": 6655, "kafka": 9092, "amqp": 5672, "mqtt": 1883, "rocketmq": 8081}
"""The ports of `--all-protocols`. Pulsar's own 6650 is the default of `--port`."""

METADATA_HELP = (
    "URL of the metadata store: zk://host:2181[,host:2181…][/chroot], zk+tls://… or"
    " served://host:port."
)
MetadataUrl = Annotated[
    str, typer.Option("--metadata", envvar="MAGNETAR_METADATA", help=METADATA_HELP)
]
DataFolder = Annotated[Path, typer.Option("--data", help="Data folder, created if it is missing.")]
Host = Annotated[str, typer.Option("--host", help="Interface to listen on.")]
Port = Annotated[
    int, typer.Option("--port", min=0, max=65535, help="Port to listen on; 0 picks a free port.")
]
HttpPort = Annotated[
    int,
    typer.Option(
        "--http-port",
        min=0,
        max=65535,
        help="Port for health checks, metrics and administration over HTTP; 0 picks a free port.",
    ),
]
Advertised = Annotated[
    str,
    typer.Option(
        "--advertised",
        metavar="HOST[:PORT]",
        help="Address at which clients and other servers reach this one. Default: the listening"
        " address.",
    ),
]
Listeners = Annotated[
    list[str] | None,
    typer.Option(
        "--listener",
        metavar="NAME=HOST:PORT",
        help="This broker's address for clients with that listener name; can be repeated.",
    ),
]
PublishedAddresses = Annotated[
    Path | None,
    typer.Option(
        "--published-addresses",
        metavar="FOLDER",
        exists=True,
        file_okay=False,
        help="Addresses of a proxy, for the console's page Connect: a file with HOST:PORT for each"
        " of grpc, http, pulsar, kafka, amqp, mqtt and rocketmq that it forwards.",
    ),
]


def _protocol_port(protocol: str, clients: str) -> Any:
    text = f"Serve {clients} on this port; 0 picks a free port. Default: off."
    return typer.Option(f"--{protocol}-port", min=0, max=65535, help=text)


PulsarPort = Annotated[int | None, _protocol_port("pulsar", "Pulsar's clients")]
KafkaPort = Annotated[int | None, _protocol_port("kafka", "Kafka's clients")]
AmqpPort = Annotated[int | None, _protocol_port("amqp", "RabbitMQ's clients")]
MqttPort = Annotated[int | None, _protocol_port("mqtt", "MQTT, also over WebSocket,")]
RocketMqPort = Annotated[int | None, _protocol_port("rocketmq", "RocketMQ 5's clients")]
AllProtocols = Annotated[
    bool,
    typer.Option(
        "--all-protocols",
        help="Serve the clients of all other systems, as with "
        + " ".join(f"--{protocol}-port {port}" for protocol, port in USUAL_PORTS.items())
        + ". Each of these options still changes its port.",
    ),
]
PulsarListeners = Annotated[
    list[str] | None,
    typer.Option(
        "--pulsar-listener",
        metavar="NAME=HOST:PORT[@LOCAL_PORT]",
        help="This broker's address for Pulsar's clients that have that listener name or connect to"
        " LOCAL_PORT, which it opens; can be repeated.",
    ),
]
KafkaListeners = Annotated[
    list[str] | None,
    typer.Option(
        "--kafka-listener",
        metavar="NAME=HOST:PORT[@LOCAL_PORT]",
        help="This broker's address for Kafka's clients that connect to LOCAL_PORT, by default"
        " PORT, which it opens; can be repeated.",
    ),
]
SessionTimeout = Annotated[
    float,
    typer.Option(
        "--session-timeout-s",
        parser=in_unit("session_timeout_s", 0.5, whole=False),
        metavar="SPAN",
        help="Metadata session timeout.",
    ),
]
NodeId = Annotated[str, typer.Option("--id", help="Stable id of this server.")]
Level = Annotated[
    LogLevel,
    typer.Option(
        "--log-level",
        envvar="MAGNETAR_LOG_LEVEL",
        help="Write log records of this level and above to stderr.",
    ),
]
ConfigFile = Annotated[
    Path | None,
    typer.Option(
        "--config",
        metavar="FILE",
        is_eager=True,
        callback=use_file,
        allow_from_autoenv=False,
        help="TOML file with a table for each server, as for `magnetar --config`.",
    ),
]
Changes = Annotated[
    list[str] | None,
    typer.Option(
        "--set",
        metavar="KEY=VALUE",
        allow_from_autoenv=False,
        help="Override a setting; can be repeated. `magnetar config show` lists the settings.",
    ),
]
Policies = Annotated[
    list[str] | None,
    typer.Option(
        "--policy",
        metavar="NAME=VALUE",
        help="Policy to set for the whole cluster; can be repeated.",
    ),
]
AcceptLoss = Annotated[
    bool,
    typer.Option(
        "--accept-loss",
        help="End limbo by treating the entries that this server lost as never stored on it. The"
        " decision is logged for audit.",
    ),
]
Check = Annotated[
    bool,
    typer.Option(
        "--check", hidden=True, allow_from_autoenv=False, help="Only check that it would start."
    ),
]

cluster_commands = typer.Typer(help="Prepare, check and change a cluster.", no_args_is_help=True)


def _prepare_process(log_level: LogLevel, log_format: LogFormat) -> None:
    """Check the libraries, configure logging and disable garbage collection.

    Garbage collection during start-up would waste time, because the objects created then live as
    long as the process. `server.process` enables collection again once the server is running.
    """
    require_libraries()
    from magnetar.cli.logs import configure_logging

    configure_logging(log_level, log_format=log_format)
    gc.disable()


def settings_of(context: typer.Context, process: str, changes: list[str] | None) -> dict[str, Any]:
    """Return a server's resolved settings, each with its source.

    `context` must be the Click context of the server's command. Raises InvalidArgument.
    """
    from server.configuration import configured, from_environment, from_flags

    file = context.obj
    variables = [name for one in context.command.params for name in variables_of(context, one)]
    return configured(
        process,
        file.settings(process) if file else (),
        from_environment(process, os.environ, variables),
        from_flags(changes or (), [one.name for one in context.command.params]),
    )


def _listening_host(context: typer.Context, text: str) -> str:
    from server.advertised import listening_host

    host = listening_host(text)
    require_access_choice(context, host)
    return host


def _security(context: typer.Context) -> Any:
    from server.security import Security

    return Security.of(context.params)


def _set_values(
    context: typer.Context, process: str, changes: list[str] | None
) -> dict[str, int | float]:
    from server.configuration import values_of

    return values_of(settings_of(context, process, changes))


def _check_start(context: typer.Context, server: Any) -> None:
    import asyncio
    import json
    from dataclasses import asdict

    from server.upgrade.start_check import check_start

    checked = asyncio.run(check_start(server, context.params["metadata_credentials"]))
    typer.echo(json.dumps(asdict(checked)))


@with_options(*ACCESS_OPTIONS, SECRETS_KEY, *TLS_OPTIONS, TLS_PORT, *STORE_OPTIONS)
def standalone(
    context: typer.Context,
    data: DataFolder,
    host: Host = LOOPBACK,
    port: Port = 6650,
    http_port: HttpPort = 8080,
    all_protocols: AllProtocols = False,
    pulsar_port: PulsarPort = None,
    kafka_port: KafkaPort = None,
    amqp_port: AmqpPort = None,
    mqtt_port: MqttPort = None,
    rocketmq_port: RocketMqPort = None,
    advertised: Advertised = "",
    accept_loss: AcceptLoss = False,
    config: ConfigFile = None,
    changes: Changes = None,
    log_level: Level = LogLevel.INFO,
    log_format: LogStyle = LogFormat.TEXT,
) -> None:
    """Run a whole cluster in one process. Messages are stored durably on the local disk."""
    _prepare_process(log_level, log_format)
    from magnetar.runtime.network import Address
    from server.advertised import advertised_address
    from server.object_stores import ObjectStores
    from server.parts import Standalone, serve_standalone
    from server.process import run

    usual = USUAL_PORTS if all_protocols else {}
    host = _listening_host(context, host)
    settings = Standalone(
        data=data,
        listen=Address(host, port),
        admin_listen=Address(host, http_port),
        advertised=advertised_address(host, advertised),
        accept_loss=accept_loss,
        settings=_set_values(context, "standalone", changes),
        security=_security(context),
        pulsar_port=usual.get("pulsar") if pulsar_port is None else pulsar_port,
        kafka_port=usual.get("kafka") if kafka_port is None else kafka_port,
        amqp_port=usual.get("amqp") if amqp_port is None else amqp_port,
        mqtt_port=usual.get("mqtt") if mqtt_port is None else mqtt_port,
        rocketmq_port=usual.get("rocketmq") if rocketmq_port is None else rocketmq_port,
        stores=ObjectStores.of(context.params, create_folders=True),
    )
    run(lambda: serve_standalone(settings))


@with_options(*ACCESS_OPTIONS, *TLS_OPTIONS, METADATA_CREDENTIALS)
def serve_metadata_command(
    context: typer.Context,
    data: DataFolder,
    host: Host = LOOPBACK,
    port: Port = 2180,
    http_port: HttpPort = 0,
    config: ConfigFile = None,
    changes: Changes = None,
    log_level: Level = LogLevel.INFO,
    log_format: LogStyle = LogFormat.TEXT,
) -> None:
    """Run a metadata store for one machine.

    Use it instead of ZooKeeper if all brokers and bookies run on this machine.
    """
    _prepare_process(log_level, log_format)
    from magnetar.runtime.network import Address
    from server.process import run
    from server.storage_parts import serve_metadata

    host = _listening_host(context, host)
    values = _set_values(context, "metadata", changes)
    run(
        lambda: serve_metadata(
            data, Address(host, port), Address(host, http_port), values, _security(context)
        )
    )


@with_options(*ACCESS_OPTIONS, *TLS_OPTIONS, METADATA_CREDENTIALS, ALLOW_OPEN_METADATA)
def bookie(
    context: typer.Context,
    metadata: MetadataUrl,
    data: DataFolder,
    host: Host = LOOPBACK,
    port: Port = 3181,
    http_port: HttpPort = 8000,
    id: NodeId = "",
    rack: Annotated[
        str,
        typer.Option(
            help="Location as RACK or /REGION/RACK, to spread copies across racks."
            " Default: the host's name."
        ),
    ] = "",
    advertised: Advertised = "",
    session_timeout_s: SessionTimeout = 6.0,
    accept_loss: AcceptLoss = False,
    config: ConfigFile = None,
    changes: Changes = None,
    log_level: Level = LogLevel.INFO,
    log_format: LogStyle = LogFormat.TEXT,
    check: Check = False,
) -> None:
    """Run a bookie, which stores messages."""
    _prepare_process(log_level, log_format)
    from magnetar.runtime.network import Address
    from server.advertised import advertised_address
    from server.process import run
    from server.storage_parts import Bookie, serve_bookie

    host = _listening_host(context, host)
    settings = Bookie(
        metadata_url=metadata,
        session_timeout_s=session_timeout_s,
        data=data,
        listen=Address(host, port),
        admin_listen=Address(host, http_port),
        advertised=advertised_address(host, advertised),
        bookie_id=id,
        rack=rack,
        accept_loss=accept_loss,
        settings=_set_values(context, "bookie", changes),
        security=_security(context),
    )
    _check_start(context, settings) if check else run(lambda: serve_bookie(settings))


@with_options(
    *ACCESS_OPTIONS,
    SECRETS_KEY,
    *TLS_OPTIONS,
    TLS_PORT,
    PLAIN_STORAGE,
    METADATA_CREDENTIALS,
    ALLOW_OPEN_METADATA,
    *STORE_OPTIONS,
)
def broker(
    context: typer.Context,
    metadata: MetadataUrl,
    host: Host = LOOPBACK,
    port: Port = 6650,
    http_port: HttpPort = 8080,
    id: NodeId = "",
    advertised: Advertised = "",
    listener: Listeners = None,
    published_addresses: PublishedAddresses = None,
    pulsar_port: PulsarPort = None,
    pulsar_listener: PulsarListeners = None,
    kafka_port: KafkaPort = None,
    kafka_listener: KafkaListeners = None,
    amqp_port: AmqpPort = None,
    mqtt_port: MqttPort = None,
    rocketmq_port: RocketMqPort = None,
    session_timeout_s: SessionTimeout = 6.0,
    config: ConfigFile = None,
    changes: Changes = None,
    log_level: Level = LogLevel.INFO,
    log_format: LogStyle = LogFormat.TEXT,
    check: Check = False,
) -> None:
    """Run a broker, which serves clients.

    Brokers store nothing on disk, so you can start and stop as many as you need.
    """
    _prepare_process(log_level, log_format)
    from magnetar.runtime.network import Address
    from server.advertised import advertised_address, named_listeners, protocol_listeners
    from server.object_stores import ObjectStores
    from server.parts import Broker, serve_broker
    from server.process import run

    if pulsar_listener and pulsar_port is None:
        raise typer.BadParameter("--pulsar-listener needs --pulsar-port; give that too")
    if kafka_listener and kafka_port is None:
        raise typer.BadParameter("--kafka-listener needs --kafka-port; give that too")
    named = protocol_listeners(pulsar_listener or (), kafka_listener or ())
    own_ports = {port, http_port, pulsar_port, kafka_port, amqp_port, mqtt_port, rocketmq_port}
    if taken := named.ports.keys() & own_ports:
        raise typer.BadParameter(
            f"a listener cannot open port {min(taken)}, which another option has; end it in"
            " @LOCAL_PORT with a free port"
        )
    host = _listening_host(context, host)
    settings = Broker(
        metadata_url=metadata,
        session_timeout_s=session_timeout_s,
        listen=Address(host, port),
        admin_listen=Address(host, http_port),
        advertised=advertised_address(host, advertised),
        broker_id=id,
        listeners=named_listeners(listener or ()),
        published_addresses=published_addresses,
        settings=_set_values(context, "broker", changes),
        security=_security(context),
        pulsar_port=pulsar_port,
        pulsar_listeners=named.pulsar,
        kafka_listeners=named.kafka,
        listener_ports=named.ports,
        kafka_port=kafka_port,
        amqp_port=amqp_port,
        mqtt_port=mqtt_port,
        rocketmq_port=rocketmq_port,
        stores=ObjectStores.of(context.params),
    )
    _check_start(context, settings) if check else run(lambda: serve_broker(settings))


@cluster_commands.command("init")
@with_options(*CERTIFICATE_OPTIONS, METADATA_CREDENTIALS)
@with_json_switch
def initialize(
    context: typer.Context,
    metadata: MetadataUrl,
    policy: Policies = None,
    output: OutputFormat = Format.TABLE,
) -> None:
    """Create a new cluster's metadata. If the cluster exists, only set the given policies."""
    require_libraries()
    import asyncio

    from magnetar.cli.printing import dump, record
    from server.cluster_commands import initialize_metadata

    cluster_id, policies = asyncio.run(
        initialize_metadata(metadata, _security(context), policy or [])
    )
    made = {"cluster": cluster_id, **policies}
    dump(output, made) if output.structured else record(made)


@cluster_commands.command("rotate-key")
@with_options(*CERTIFICATE_OPTIONS, METADATA_CREDENTIALS)
def rotate_key(
    context: typer.Context,
    metadata: MetadataUrl,
    timeout_s: Annotated[
        float,
        typer.Option(
            parser=in_unit("timeout_s", 0.5, whole=False),
            metavar="SPAN",
            help="How long to wait for each process to confirm.",
        ),
    ] = 30.0,
) -> None:
    """Replace the cluster's secret key without a restart."""
    require_libraries()
    import asyncio

    from server.cluster_commands import rotate_cluster_key

    asyncio.run(rotate_cluster_key(metadata, _security(context), timeout_s))
    typer.echo("all brokers and bookies use the new cluster key")


@cluster_commands.command("protect")
@with_options(*CERTIFICATE_OPTIONS, METADATA_CREDENTIALS)
def protect(
    context: typer.Context,
    metadata: MetadataUrl,
    dedicated: Annotated[
        bool,
        typer.Option(
            "--dedicated",
            help="Confirm that nothing else uses this ZooKeeper. Required without a chroot.",
        ),
    ] = False,
    undo: Annotated[bool, typer.Option("--undo", help="Remove the restriction.")] = False,
) -> None:
    """Restrict access to the metadata in ZooKeeper.

    Only the cluster's own ZooKeeper users keep access. All brokers and bookies must already run
    with --metadata-credentials.
    """
    require_libraries()
    import asyncio

    from server.cluster_commands import protect_metadata

    changed = asyncio.run(
        protect_metadata(metadata, _security(context), undo=undo, dedicated=dedicated)
    )
    typer.echo(f"the metadata is {'open' if undo else 'protected'}; {changed:,} nodes changed")


@cluster_commands.callback()
def _cluster() -> None:
    """Prepare, check and change a cluster."""


def add_servers(app: typer.Typer) -> None:
    """Register the commands that run servers and prepare a cluster."""
    app.command("standalone", cls=ServerCommand)(standalone)
    app.command("metadata", cls=ServerCommand)(serve_metadata_command)
    app.command("bookie", cls=ServerCommand)(bookie)
    app.command("broker", cls=ServerCommand)(broker)
    app.add_typer(cluster_commands, name="cluster")
