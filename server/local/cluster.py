"""The operations of `magnetar local`, on a cluster whose servers outlive the command."""

import asyncio
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from typing import Final

from magnetar.errors import InvalidArgument, NotSupported, ResourceInUse
from magnetar.runtime.small_files import is_present
from server.local import detached, processes
from server.local.commands import READY, Role, Server
from server.local.folder import Folder, all_layouts, user_folder
from server.local.layout import MAIN, Layout
from server.local.ports import is_free
from server.local.processes import POLL_S, Child, deferred_interrupts
from server.local.zookeeper import ZooKeeper, find_zookeeper, serves

BOOKIES: Final = 4
BROKERS: Final = 2
START_ORDER: Final = ("zookeeper", "metadata", "bookie", "broker")
READY_LIMIT_S: Final = 120.0
PORT_RELEASE_S: Final = 1.0
"""A process that ends can release its pid file just before its ports."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StartOptions:
    """The options that shape a new cluster. None stands for an option that was not given."""

    bookies: int | None
    brokers: int | None
    store: str | None
    port: int | None
    http_port: int | None
    protocols: Sequence[str]
    usual_ports: Mapping[str, int]
    """The ports that the first broker gets if they are free."""


class LocalCluster:
    """Changes a cluster. The caller holds `folder.exclusive`, whose descriptor is `guard`."""

    def __init__(self, folder: Folder, guard: int, say: Callable[[str], None]) -> None:
        self.folder = folder
        self._guard = guard
        self._say = say

    def start(self, options: StartOptions) -> None:
        """Create the cluster if it is missing, and start the servers that do not run."""
        if self.folder.has_cluster():
            layout = self.folder.read()
            self._check_options(layout, options)
            self._start(layout, layout.servers)
            return
        layout = self._plan(options)
        try:
            self.folder.write(layout)
            self._start(layout, layout.servers)
        except BaseException:
            with deferred_interrupts():
                if self.folder.has_cluster():
                    self.folder.delete()
            raise

    def add(self, role: Role, count: int) -> list[Server]:
        require_store(self.folder)
        layout = self.folder.read()
        added = [layout.add_another(role, _reserved_ports()) for _ in range(count)]
        try:
            self.folder.write(layout)
            self._start(layout, added)
        except BaseException:
            with deferred_interrupts():
                self._take_back(layout, added)
            raise
        return added

    def _take_back(self, layout: Layout, added: Sequence[Server]) -> None:
        if any(is_present(self.folder.path / server.name) for server in added):
            self._say("the new bookies may have entries already, so they stay as stopped servers")
            return
        for server in added:
            layout.servers.remove(server)
            self.folder.delete_server(server.name)
        self.folder.write(layout)

    def restart(self, names: Collection[str]) -> list[Server]:
        layout = self.folder.read()
        servers = layout.named(names)
        if layout.store not in servers:
            require_store(self.folder)
        self._check_startable(servers)
        self.stop(names)
        self._start(layout, servers)
        return servers

    def stop(self, names: Collection[str] = ()) -> list[Server]:
        """Stop the named servers, or all, and return those that were running."""
        running = list(filter(self._runs, self.folder.read().named(names)))
        with deferred_interrupts():
            for group in reversed(_in_start_order(running)):
                detached.stop(self._pid_files(group))
        return running

    def kill(self, names: Collection[str] = ()) -> list[Server]:
        """Kill the named servers, or all, and return those that were running."""
        running = list(filter(self._runs, self.folder.read().named(names)))
        with deferred_interrupts():
            detached.kill(self._pid_files(running))
        return running

    def purge(self) -> None:
        with deferred_interrupts():
            self.kill()
            self.folder.delete()

    def join(self, peer: Folder) -> None:
        from server.local import records  # slow to import, and most commands do not need it

        asyncio.run(records.join(self.folder.read(), peer.read()))

    def _pid_files(self, servers: Sequence[Server]) -> list[Path]:
        return [self.folder.pid_file(server.name) for server in servers]

    def _runs(self, server: Server) -> bool:
        return detached.running_pid(self.folder.pid_file(server.name)) is not None

    @cached_property
    def _zookeeper(self) -> ZooKeeper:
        return find_zookeeper(user_folder("XDG_CACHE_HOME", ".cache") / "zookeeper", self._say)

    def _why_no_zookeeper(self) -> str:
        try:
            _ = self._zookeeper
        except NotSupported as error:
            return str(error)
        return ""

    def _plan(self, options: StartOptions) -> Layout:
        reserved = _reserved_ports()
        ports = {key: options.usual_ports.get(key, 0) for key in (MAIN, "http", *options.protocols)}
        if options.port and options.port == options.http_port:
            raise InvalidArgument(f"--port and --http-port are both {options.port}; change one")
        for key, port in (MAIN, options.port), ("http", options.http_port):
            if port and (port in reserved or not is_free(port)):
                raise ResourceInUse(f"port {port} is not free; choose another, or 0 for any")
            if port is not None:
                ports = {other: 0 if usual == port else usual for other, usual in ports.items()}
                ports[key] = port
        layout = Layout(servers=[])
        if options.store == "embedded":
            layout.store_reason = "--store asked for it"
        elif options.store is None:
            layout.store_reason = self._why_no_zookeeper()
        excluded = {*reserved, *ports.values()}
        if layout.store_reason:
            layout.add("metadata", {"http": 0}, excluded)
        else:
            layout.add("zookeeper", {}, excluded)
        for _ in range(options.bookies or BOOKIES):
            layout.add("bookie", {"http": 0}, excluded)
        layout.add("broker", ports, reserved)
        for _ in range(1, options.brokers or BROKERS):
            layout.add_another("broker", reserved)
        return layout

    def _check_options(self, layout: Layout, options: StartOptions) -> None:
        brokers = layout.with_role("broker")
        for flag, given, actual in (
            ("--bookies", options.bookies, len(layout.with_role("bookie"))),
            ("--brokers", options.brokers, len(brokers)),
            ("--store", options.store, "embedded" if layout.store_reason else "zookeeper"),
            ("--port", options.port, brokers[0].port),
            ("--http-port", options.http_port, brokers[0].other_ports["http"]),
            ("--all-protocols", bool(options.protocols), len(brokers[0].other_ports) > 1),
        ):
            if given and given != actual:
                state = f"with {flag} {actual}, not {given}" if actual else f"without {flag}"
                raise InvalidArgument(
                    f"the cluster {self.folder.name} exists {state}; leave the option out, add"
                    " servers with `magnetar local add`, or choose another --name"
                )

    def _check_startable(self, servers: Sequence[Server]) -> None:
        deadline_s = time.monotonic() + PORT_RELEASE_S
        for server in servers:
            if server.role == "zookeeper" and (reason := self._why_no_zookeeper()):
                raise NotSupported(
                    f"the cluster {self.folder.name} needs ZooKeeper, but {reason}; install what is"
                    " missing, or create a cluster with --store embedded"
                )
            for port in () if self._runs(server) else server.ports:
                while not is_free(port):
                    if time.monotonic() > deadline_s:
                        raise ResourceInUse(
                            f"port {port} of {server.name} is not free; stop the program that has"
                            " it, because a cluster keeps its addresses"
                        )
                    time.sleep(POLL_S)

    def _start(self, layout: Layout, servers: Sequence[Server]) -> None:
        """Start those of the servers that do not run. If one fails, stop them all again."""
        stopped = [server for server in servers if not self._runs(server)]
        self._check_startable(stopped)
        started: list[list[Child]] = []
        try:
            for group in _in_start_order(stopped):
                if layout.store not in group and not layout.initialized:
                    self._initialize(layout)
                self._say(f"starting {', '.join(self._title(layout, server) for server in group)}")
                children: list[Child] = []
                started.append(children)
                for server in group:
                    with deferred_interrupts():
                        children.append(self._launch(layout, server))
                for server, child in zip(group, children, strict=True):
                    if server.role == "zookeeper":
                        child.wait_until(partial(serves, server.port), READY_LIMIT_S)
                    else:
                        child.wait_until_ready(READY, READY_LIMIT_S)
        except BaseException:
            with deferred_interrupts():
                for children in reversed(started):
                    processes.stop(children)
            raise

    def _title(self, layout: Layout, server: Server) -> str:
        if server.role == "zookeeper":
            return self._zookeeper.description
        if server.role == "metadata":
            return f"the embedded metadata store, chosen because {layout.store_reason}"
        return server.name

    def _launch(self, layout: Layout, server: Server) -> Child:
        if server.role == "zookeeper":
            command = self._zookeeper.configure(self.folder.path / server.name, server.port)
        else:
            command = server.command(self.folder.path, layout.store.metadata_url)
        return detached.start(server.name, command, self.folder, self._guard)

    def _initialize(self, layout: Layout) -> None:
        from server.local import records

        asyncio.run(records.initialize(self.folder.name, layout))
        layout.initialized = True
        self.folder.write(layout)
        policies = " ".join(f"{policy}={value}" for policy, value in layout.quorums.items())
        self._say(f"created the cluster {self.folder.name} with {policies}")


def require_store(folder: Folder) -> None:
    """Raise InvalidArgument unless the cluster's metadata store runs."""
    if not detached.running_pid(folder.pid_file(folder.read().store.name)):
        raise InvalidArgument(
            f"the metadata store of the cluster {folder.name} is not running; run `magnetar local"
            f" start --name {folder.name}` first"
        )


def _reserved_ports() -> set[int]:
    """Return the ports of all local clusters, which a stopped one needs again."""
    return {port for layout in all_layouts().values() for port in layout.ports}


def _in_start_order(servers: Sequence[Server]) -> list[list[Server]]:
    groups = ([server for server in servers if server.role == role] for role in START_ORDER)
    return [group for group in groups if group]
