"""Restores a backup into a standalone's folder or into a cluster."""

import os
import secrets
import shutil
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from broker.service.restoring.expiry import expiring_policies, expiring_queues
from broker.service.restoring.plan import choice_required
from broker.service.restoring.stored_state import earlier_state_note
from broker.topic.log.stored_entry import summary_of
from ledger.backup.limits import BackupLimits
from ledger.backup.manifest import Manifest, Summary
from ledger.backup.mirror import topics_in
from ledger.backup.restore import Restore, RestoreTarget, mark_unfinished, offloaded_only
from ledger.backup.restore_checks import (
    read_restorable,
    require_restorable_into,
    require_space,
)
from ledger.backup.restore_damage import read_intact, with_earlier_states, without_replicated_parts
from ledger.backup.restore_reader import DAMAGE as DAMAGE
from ledger.backup.restore_reader import BackupReader, Retries
from ledger.quorum import Quorums
from magnetar.errors import InvalidArgument, NotFound, ResourceExists
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.small_files import is_present
from magnetar.topic import TopicName
from metadata.cluster import initialize_cluster
from metadata.embedded.store import EmbeddedStore
from metadata.paths import PERSISTENT
from metadata.store import MetadataStore
from metadata.tenants import PolicyRepository
from server.folder_identity import renew_identity
from server.object_stores import ObjectStores
from server.parts import STANDALONE_POLICIES
from server.process import end_process
from server.storage_parts import data_folder, running_only_bookie
from server.tools.connection import Cluster, connected, connected_to, objects_of
from server.tools.restore_plan import RestorePlan, Target, listed
from server.tools.stored_backups import chosen_backup, repository_of
from serverlib.runtime.folder_store import FolderStore
from tenants.policies import MAX_COPIES

FIRST_RETRY_S: Final = 3.0
"""For how long the first request to the store is retried, where an error is often a mistake."""
_ALLOWED_FILES: Final = frozenset({"lost+found", "metadata", "secrets.key"})

Backup = tuple[Summary, Manifest]


class RestoreCommand:
    """One run of `magnetar restore`. Its attributes show how far it has come.

    `options` are those of the command.
    """

    def __init__(self, options: Mapping[str, Any]) -> None:
        if not (options["data"] or options["metadata"]):
            raise InvalidArgument(
                "no target was given; use --data FOLDER for a standalone, or --metadata URL"
            )
        self._options = options
        self._data = Path(options["data"]) if options["data"] else None
        self._clock = SystemClock()
        self._repository = repository_of(options)
        self.object_store = ObjectStores.of(_object_store(options)).objects
        # As for brokers: a shared folder that is missing may just not be mounted.
        if self._data is None and isinstance(self.object_store, FolderStore):
            folder = self.object_store.location
            if not os.path.isdir(folder):
                raise InvalidArgument(f"--object-store {folder} does not exist; mount or create it")
        self.retries = Retries(self._clock, BackupLimits().retry_s)
        self.notes: list[str] = []
        self._damaged_topics: list[str] = []
        self.restore: Restore | None = None

    async def choose(self) -> Backup:
        """Find and check the backup."""
        repository = self._repository
        listing = await Retries(self._clock, FIRST_RETRY_S).run(repository.list)
        summary = chosen_backup(listing, self._options["backup_id"], repository.objects.location)
        if (behind_ms := summary.moment_ms - self._clock.wall_ms()) > 0:
            raise InvalidArgument(
                f"this machine's clock is {behind_ms / 1000:,.1f} s behind the backup's moment, so"
                " ids could be given twice; set the clock"
            )
        if not self._options["skip_damaged"]:
            return summary, await self.retries.run(partial(read_restorable, repository, summary))
        manifest = await self.retries.run(partial(read_intact, repository, summary, self.retries))
        if self._options["peers"] == "keep":
            plan = RestorePlan(manifest.nodes, Target(bookies=MAX_COPIES, keep_peers=True))
            manifest = without_replicated_parts(
                manifest, lambda topic: bool(plan.policies_of(topic).clusters)
            )
        return summary, manifest

    async def run(self, summary: Summary, manifest: Manifest) -> None:
        """Check the target, and fill it."""
        manifest, self._damaged_topics = with_earlier_states(manifest)
        if self._data is None:
            async with connected(self._options) as cluster:
                bookies = len(cluster.ledgers.bookies.writable())
                is_resumed = await require_restorable_into(cluster.store, summary.backup_id)
                plan = self._plan(manifest, bookies, await _policies(cluster.store), is_resumed)
                await self._require_choice(summary, manifest, plan)
                return await self._fill(cluster, summary, manifest, plan)
        try:
            async with self._standalone(self._data, summary, manifest) as (cluster, plan):
                await self._fill(cluster, summary, manifest, plan)
        except OSError as error:
            raise InvalidArgument(f"cannot use {self._data} as data folder: {error}") from error

    def _plan(
        self, manifest: Manifest, bookies: int, policies: Mapping[str, Any], is_resumed: bool
    ) -> RestorePlan:
        peers = self._options["peers"]
        target = Target(
            bookies=bookies,
            policies=policies,
            is_resumed=is_resumed,
            has_object_store=self.object_store is not None,
            lower_quorums=self._options["lower_quorums"],
            keep_peers=None if peers is None else peers == "keep",
            suspend_expiry=bool(self._options.get("suspend_expiry")),
            damaged_topics=self._damaged_topics,
        )
        if self._data is not None:
            target = replace(target, defaults=STANDALONE_POLICIES, is_standalone=True)
        return RestorePlan(manifest.nodes, target)

    @asynccontextmanager
    async def _standalone(
        self, data: Path, summary: Summary, manifest: Manifest
    ) -> AsyncIterator[tuple[Cluster, RestorePlan]]:
        """Run the folder's metadata and bookie. The folder is created only after all checks."""
        plan = self._plan(manifest, 1, {}, False)
        await self._require_choice(summary, manifest, plan)
        if not is_present(data / "metadata" / "CURRENT"):  # it has no database
            for name in sorted({*(os.listdir(data) if is_present(data) else ())} - _ALLOWED_FILES):
                raise ResourceExists(f"{data} is not empty: it has {name}; use an empty folder")
            self._require_space(data, manifest)
            data_folder(data / "metadata")
        async with AsyncExitStack() as stack:
            embedded = EmbeddedStore.open(data / "metadata", self._clock, end_process)
            stack.push_async_callback(embedded.close)
            store = embedded.open_session()
            try:
                is_resumed = await require_restorable_into(store, summary.backup_id)
            except NotFound:  # of the cluster's record, in a new folder
                await mark_unfinished(store, summary.backup_id)
            else:
                if not is_resumed:
                    self._require_space(data, manifest)
                plan = self._plan(manifest, 1, await _policies(store), is_resumed)
            await initialize_cluster(store, random_bytes=secrets.token_bytes, clock=self._clock)
            await stack.enter_async_context(running_only_bookie(data, store))
            # Copies of the restored folder must not share their objects and their backups.
            renew_identity(data)
            yield await stack.enter_async_context(connected_to(store)), plan

    def _require_space(self, data: Path, manifest: Manifest) -> None:
        elsewhere = offloaded_only(manifest) if self.object_store else set()
        sizes = [(one.size_bytes, 1) for one in manifest.ledgers if one.ledger_id not in elsewhere]
        disk = shutil.disk_usage(next(filter(is_present, (data, *data.absolute().parents))))
        require_space(sizes, [(disk.free, disk.total)])

    async def _fill(
        self, cluster: Cluster, summary: Summary, manifest: Manifest, plan: RestorePlan
    ) -> None:
        async def quorums_of(topic: str) -> Quorums:
            return plan.quorums_of(topic)

        target = RestoreTarget(
            metadata=cluster.store,
            ledgers=cluster.ledgers,
            offload=objects_of(cluster, _object_store(self._options)),
            summarize=summary_of,
            quorums_of=quorums_of,
        )
        adapted = replace(manifest, nodes=plan.nodes)
        self.notes = [*plan.notes, *map(earlier_state_note, self._damaged_topics)]
        self.restore = Restore(self._repository, summary, adapted, target, self.retries)
        await self.restore.check()
        ObjectStores.of(_object_store(self._options), create_folders=True)
        await self.restore.run()

    async def _require_choice(
        self, summary: Summary, manifest: Manifest, plan: RestorePlan
    ) -> None:
        """Raise InvalidArgument if messages can expire at once, and nobody has chosen that."""
        if plan.is_expiry_suspended or self._options.get("suspend_expiry") is not None:
            return
        reader = BackupReader(self._repository, summary, self.retries)
        expiring: defaultdict[str, set[str]] = defaultdict(set)
        async for argument, queue in expiring_queues(manifest, reader):
            expiring[f"the queues' {argument}"].add(queue)
        now_ms = self._clock.wall_ms()
        for topic in topics_in(manifest.nodes):
            policies = plan.policies_of(topic.name)
            for policy in expiring_policies(topic, policies, summary.moment_ms, now_ms):
                name = TopicName.parse(topic.name).base.full.removeprefix(PERSISTENT)
                expiring[f"the policy {policy}"].add(name)
        if expiring:
            raise choice_required(
                [f"{cause} ({listed(sorted(names))})" for cause, names in sorted(expiring.items())]
            )

    @property
    def store_options(self) -> list[str]:
        """The words with which a server must be started to reach the object store."""
        if self.object_store is None:
            return []
        given = _object_store(self._options) | {"object_store": self.object_store.location}
        words = []
        for name, value in sorted(given.items()):
            if value:
                words += [f"--{name.replace('_', '-')}", str(value)]
        return words


def _object_store(options: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if name.startswith("object_store")}


async def _policies(store: MetadataStore) -> Mapping[str, Any]:
    try:
        return (await PolicyRepository(store).get_cluster())[0].policies
    except NotFound:
        return {}
