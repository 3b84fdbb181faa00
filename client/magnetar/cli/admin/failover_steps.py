"""Repeats the steps of a failover, and says how to go on if it does not end."""

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import typer

from magnetar.admin.topic_values import FailoverStatus
from magnetar.cli.connected import connected
from magnetar.cli.options import TIMEOUT_S
from magnetar.cluster_names import cluster_names
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    MagnetarError,
    NotOwner,
    OperationTimeout,
)

if TYPE_CHECKING:
    from magnetar.admin.sync import Admin

STEP_S: Final = 0.2
"""The least time from the start of one step to the start of the next."""
MAX_STEP_S: Final = 60.0
"""The timeout of a step, which is also the default of the brokers."""
INTERRUPTED_STATUS: Final = 130


class _State(NamedTuple):
    """The policies of the namespace at the site of the command."""

    clusters: tuple[str, ...]
    active: str
    is_pending: bool


class FailoverSteps:
    """One run of the command. `admin` reads the state, and the steps have a client of their own."""

    def __init__(self, admin: Admin, url: str, namespace: str, to: str, *, force: bool) -> None:
        self._admin = admin
        self._url = url
        self._namespace = namespace
        self._to = to
        self._force = force
        self._first = self._state()
        self._shown = ""
        self._has_stopped = False

    def run(self, wait_s: float) -> FailoverStatus:
        """Return the final status. Before an error, print what it means for producers."""
        deadline_s = time.monotonic() + wait_s
        timeout_s = max(TIMEOUT_S, min(wait_s, MAX_STEP_S))
        try:
            # Closing this client cancels its step, before the state is read for the report.
            with connected(self._url, timeout_s=timeout_s) as client:
                return self._until_finished(client.admin, deadline_s)
        except KeyboardInterrupt:
            self._report()
            raise typer.Exit(INTERRUPTED_STATUS) from None
        except MagnetarError:
            self._report()
            raise

    def _until_finished(self, admin: Admin, deadline_s: float) -> FailoverStatus:
        while True:
            began_s = time.monotonic()
            status = self._step(admin)
            if not status.waiting:
                return status
            if time.monotonic() >= deadline_s:
                raise OperationTimeout(f"the failover is not finished: {status.waiting}")
            self._show(status.waiting)
            time.sleep(max(began_s + STEP_S - time.monotonic(), 0))

    def _step(self, admin: Admin) -> FailoverStatus:
        try:
            return admin.clusters.failover(self._namespace, self._to, force=self._force)
        except (ConnectionFailed, NotOwner, OperationTimeout) as error:
            return FailoverStatus(self._to, waiting=str(error))
        except InvalidArgument as error:
            if self._force or not self._has_begun(self._state()):
                raise
            # A peer is unreachable. Giving up now would leave the producers stopped.
            return FailoverStatus(self._to, waiting=str(error))

    def _has_begun(self, state: _State) -> bool:
        is_ours = state.active == self._to and self._to in state.clusters
        return is_ours and (state.is_pending or state != self._first)

    def _show(self, waiting: str) -> None:
        if waiting == self._shown:
            return
        self._shown = waiting
        typer.echo(f"waiting: {waiting}", err=True)
        with suppress(MagnetarError):
            if not self._has_stopped and self._state().is_pending:
                self._has_stopped = True
                typer.echo("producers are stopped until the failover ends", err=True)

    def _state(self) -> _State:
        policies = self._admin.policies.get(namespace=self._namespace)
        return _State(
            clusters=cluster_names(str(policies.get("replication_clusters", ""))),
            active=str(policies.get("active_cluster", "")),
            is_pending=bool(policies.get("failover_pending")),
        )

    def _report(self) -> None:
        try:
            lines = self._describe(self._state())
        except KeyboardInterrupt, MagnetarError:
            lines = ["producers may be stopped; this site did not say", *self._remedies()]
        typer.echo("\n".join(lines), err=True)

    def _describe(self, state: _State) -> list[str]:
        to = self._to
        if state.is_pending:
            problem = f"producers are stopped: the failover to {state.active} is not finished"
            return [problem, *self._remedies()]
        if not self._has_begun(state):
            active = f"{state.active} is" if state.active else "all clusters are"
            return [f"producers are not stopped: {active} active"]
        if self._admin.clusters.list()[0].name == to:
            problem = f"producers are not stopped: {to} is active, but its peers may not know yet"
        else:
            problem = f"producers are stopped until {to} learns that it is active"
        return [problem, f"to finish the failover, run: {self._command(to, force=self._force)}"]

    def _remedies(self) -> list[str]:
        return [
            f"to finish the failover, run: {self._command(self._to, force=self._force)}",
            *(f"to undo it, run: {command}" for command in self._undoing_commands()),
        ]

    def _undoing_commands(self) -> list[str]:
        first = self._first
        if not first.active:
            return [f"magnetar admin policies set active_cluster= --namespace {self._namespace}"]
        if first.is_pending:  # the former active cluster is not stored
            formers = [one for one in first.clusters if one != first.active]
        else:
            formers = [first.active]
        return [self._command(one, force=True) for one in formers if one != self._to]

    def _command(self, to: str, *, force: bool) -> str:
        command = f"magnetar admin clusters failover {self._namespace} --to {to}"
        return f"{command} --force" if force else command
