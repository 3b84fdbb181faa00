"""`magnetar worker`, which runs the handlers of an `App`."""

import logging
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Annotated

import typer

from magnetar.cli.options import DEFAULT_URL, LogFormat, LogLevel, LogStyle, ServiceUrl
from magnetar.cli.parsing.host_names import only_host_names
from magnetar.cli.saved_contexts import URL_VARIABLE
from magnetar.errors import InvalidArgument, MagnetarError

if TYPE_CHECKING:
    from magnetar.worker.app import App
    from magnetar.worker.monitoring import Source

_log = logging.getLogger("magnetar.worker")


def worker(
    target: Annotated[
        str,
        typer.Argument(
            metavar="MODULE:APP", help="Module and name of a magnetar.App, as in orders.worker:app."
        ),
    ],
    concurrency: Annotated[
        int,
        typer.Option(
            min=1, max=100_000, help="Concurrent calls of each handler that sets no concurrency."
        ),
    ] = 1,
    processes: Annotated[
        int, typer.Option(min=1, max=1_000, help="Processes to run, each with all handlers.")
    ] = 1,
    http_port: Annotated[
        int | None,
        typer.Option(
            min=0,
            max=65535,
            help="Port for /healthz, /readyz and /metrics, which cover all processes.",
        ),
    ] = None,
    host: Annotated[str, typer.Option(help="Interface for --http-port.")] = "127.0.0.1",
    allowed_host: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            callback=only_host_names,
            help="Host name that --http-port accepts besides addresses and localhost; can be"
            " repeated.",
        ),
    ] = None,
    log_level: Annotated[
        LogLevel, typer.Option(help="Log level, unless the app configures logging itself.")
    ] = LogLevel.INFO,
    log_format: LogStyle = LogFormat.TEXT,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Run the handlers of an app. SIGTERM or Ctrl-C lets running handlers finish.

    A message is delivered again if its handler raises. With this file, `magnetar worker shop:app`
    moves an order to the topic orders-billing-dead after three failures:

    \b
    # shop.py
    from magnetar import App, DeadLetterPolicy
    app = App()
    @app.on("orders", "billing", dead_letter_policy=DeadLetterPolicy(3))
    def bill(order: str) -> None:
        print(int(order))
    """
    import asyncio

    from magnetar.cli.logs import configure_worker_logging
    from magnetar.handlers.sigterm import sigterm_event
    from magnetar.runtime.clock import SystemClock
    from magnetar.worker.processes import (
        STOPPED_STATUS,
        exit_despite_handlers,
        own_place,
        supervise,
    )
    from magnetar.worker.reports import Reporter, answer, report_of

    pages = partial(_pages, host=host, port=http_port, names=allowed_host or ())

    async def run_all() -> int:
        reporters = [Reporter() for _ in range(processes)]
        with pages([one.report for one in reporters]):
            return await supervise(reporters, SystemClock())

    place = own_place()
    if place is None and processes > 1:
        configure_worker_logging(log_level, log_format)
        raise typer.Exit(asyncio.run(run_all()))
    os.environ[URL_VARIABLE] = url  # also for the clients that the app creates itself
    app = _load(target)
    configure_worker_logging(log_level, log_format)

    async def run() -> bool:
        with sigterm_event(asyncio.get_running_loop()) as stop, ExitStack() as stack:
            if place is None:
                stack.enter_context(pages([partial(report_of, app)]))
            else:
                app._process_index = place.number
                stack.callback(asyncio.create_task(answer(app, place.supervisor)).cancel)
            _log.info("running %s at %s", f"{target} {app._version}".strip(), url)
            await app.run(url, concurrency=concurrency)
        return stop.is_set()

    try:
        signalled = asyncio.run(run())
    except KeyboardInterrupt:
        signalled = True
    finally:
        exit_despite_handlers()
    _log.info("stopped")
    if signalled and place is not None:
        raise typer.Exit(STOPPED_STATUS)


@contextmanager
def _pages(
    sources: Sequence[Source], host: str, port: int | None, names: Sequence[str]
) -> Iterator[None]:
    if port is None:
        yield
        return
    # prometheus_client reads its variables when imported, and the app may set them.
    from magnetar.worker.monitoring import serving

    with serving(sources, host, port, names) as bound:
        _log.info("health and metrics are at %s:%d", host, bound)
        yield


def _load(target: str) -> App:
    from magnetar.worker.app import App

    path, _, name = target.partition(":")
    if not all(part.isidentifier() for part in (*path.split("."), name)) or path.endswith(".py"):
        raise InvalidArgument(
            f"invalid app {target!r}; write MODULE:NAME, as in orders.worker:app for the variable"
            " `app` in orders/worker.py"
        )
    sys.path.insert(0, os.getcwd())
    try:
        module = import_module(path)
    except ModuleNotFoundError as error:
        if not f"{path}.".startswith(f"{error.name}."):
            raise  # the app's own import has failed
        raise InvalidArgument(
            f"there is no module {path!r} in {os.getcwd()} or on the import path; run the command"
            " in the app's folder"
        ) from error
    except MagnetarError as error:  # the traceback shows which declaration is wrong
        raise ImportError(f"cannot load {target}: {error}") from error
    app = getattr(module, name, None)
    if not isinstance(app, App):
        raise InvalidArgument(f"{target} is not a magnetar.App; define `{name} = magnetar.App()`")
    return app
