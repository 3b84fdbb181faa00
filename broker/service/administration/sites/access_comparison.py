"""Finds the users that would stop working when a namespace fails over."""

from collections.abc import Callable, Sequence

from broker.peers.directory import PeerDirectory
from magnetar.abridge import quoted
from magnetar.admin.transport import Transport
from magnetar.admin.users import Users
from magnetar.errors import MagnetarError
from tenants.user_administration import UserAdministration


class AccessComparison:
    """Compares the clusters of a failover. `transport` returns the connection to a named peer."""

    def __init__(
        self,
        peers: PeerDirectory,
        users: UserAdministration,
        transport: Callable[[str], Transport],
    ) -> None:
        self._peers = peers
        self._users = users
        self._transport = transport

    async def warnings(self, namespace: str, sources: Sequence[str], target: str) -> list[str]:
        """Describe what the target lacks."""
        tenant, found = namespace.partition("/")[0], []
        for source in sources:
            try:
                wanted = await self._names(source, tenant)
                missing = wanted and wanted - await self._names(target, tenant)
            except MagnetarError as error:
                found.append(f"cannot compare the users of {source} and {target}: {error}")
                continue
            if missing:
                found.append(
                    f"{target} lacks {len(missing):,} of the users that {tenant} has in {source},"
                    f" such as {quoted(min(missing))}; copy them with `magnetar admin users"
                    " export` and `import`"
                )
        return found

    async def _names(self, cluster: str, tenant: str) -> set[str]:
        if cluster == self._peers.own_name:
            return {*await self._users.list(tenant)}
        return {*await Users(self._transport(cluster)).list(tenant=tenant)}
