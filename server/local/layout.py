"""The servers of a local cluster, their ports, and the quorums that suit their number."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from magnetar.errors import InvalidArgument
from server.local.commands import Role, Server
from server.local.ports import free_port, is_free

MAX_SERVERS: Final = 32
MAIN: Final = "main"
"""The key of a server's `--port` among its ports."""


@dataclass(slots=True)
class Layout:
    """What a local cluster remembers. The first server is its metadata store."""

    servers: list[Server]
    store_reason: str = ""
    """Why the cluster was created without ZooKeeper."""
    initialized: bool = False
    context_url: str = ""
    """The URL of the context that was saved for this cluster."""

    @property
    def store(self) -> Server:
        return self.servers[0]

    @property
    def ports(self) -> set[int]:
        return {port for server in self.servers for port in server.ports}

    @property
    def service_url(self) -> str:
        return "magnetar://" + ",".join(server.address for server in self.with_role("broker"))

    @property
    def quorums(self) -> dict[str, int]:
        """The policies of a new cluster. A striped ledger leaves one bookie as a replacement."""
        bookies = len(self.with_role("bookie"))
        copies = min(2, bookies)
        ensemble = max(copies, min(3, bookies - 1))
        return {"ensemble_size": ensemble, "write_quorum": copies, "ack_quorum": copies}

    def with_role(self, role: Role) -> list[Server]:
        return [server for server in self.servers if server.role == role]

    def named(self, names: Collection[str]) -> list[Server]:
        """Return the servers with these names, or all if there are none. Raises InvalidArgument."""
        known = [server.name for server in self.servers]
        for name in names:
            if name not in known:
                raise InvalidArgument(
                    f"there is no server {name!r}; choose {', '.join(known)}, or select"
                    " another cluster with --name"
                )
        return [server for server in self.servers if not names or server.name in names]

    def add(self, role: Role, preferred: Mapping[str, int], reserved: Collection[int]) -> Server:
        """Add a server. A preferred port that is 0, taken or reserved is replaced by a free one."""
        if len(self.servers) >= MAX_SERVERS:
            raise InvalidArgument(f"a local cluster has at most {MAX_SERVERS} servers; use fewer")
        ports: dict[str, int] = {}
        for key, port in {MAIN: 0, **preferred}.items():
            while port in {0, *reserved, *self.ports, *ports.values()} or not is_free(port):
                port = free_port()
            ports[key] = port
        name = f"{role}-{len(self.with_role(role)) + 1}" if self.servers else role
        server = Server(name, role, ports.pop(MAIN), ports)
        self.servers.append(server)
        return server

    def add_another(self, role: Role, reserved: Collection[int]) -> Server:
        """Add a server with the protocols of the first one that has this role."""
        return self.add(role, dict.fromkeys(self.with_role(role)[0].other_ports, 0), reserved)
