"""Starts, watches and drains the client processes of one site."""

import signal
import sys
from collections.abc import Collection
from pathlib import Path

from magnetar import Client, InitialPosition
from server.local.commands import ROOT
from server.local.processes import Child, start
from tests.chaos.waiting import LIMIT_S, Failure, require, require_eventually
from tests.chaos.workload.history import History, Kind, message_in, place_of
from tests.chaos.workload.topics import TOPICS


class Workload:
    """The client processes, in pairs of a producer and a consumer process with the same name."""

    def __init__(self, url: str, token: str, folder: Path, rate: float) -> None:
        self._url, self._token, self._folder, self._rate = url, token, folder, rate
        self.history = History(folder / "history.jsonl")
        self.timeout_s = LIMIT_S
        """The time limit of the clients' calls."""
        self._trees: dict[str, Path] = {}
        self.producers: dict[str, Child] = {}
        self.consumers: dict[str, Child] = {}

    async def prepare(self, client: Client, trees: dict[str, Path]) -> None:
        """Create the topics and subscriptions. `trees` maps each pair to the source of its SDK."""
        self._trees = trees
        for topic, kind in TOPICS.items():
            await client.admin.topics.create(topic)
            await client.admin.policies.set(kind.policies, topic=topic)
            for name in trees:
                await client.admin.subscriptions.create(topic, name, InitialPosition.Earliest)

    def start(self) -> None:
        for name, tree in self._trees.items():
            self.start_consumers(name, tree)
            self.producers[name] = self._launch("produce", name, tree)

    def start_consumers(self, name: str, tree: Path = ROOT) -> None:
        self.consumers[name] = self._launch("consume", name, tree)

    def _launch(self, action: str, name: str, tree: Path) -> Child:
        command = [
            sys.executable,
            "-m",
            "tests.chaos.workload.client",
            action,
            self._url,
            str(self.history.path),
            name,
            str(self._rate),
            str(self.timeout_s),
        ]
        path = f"{tree}:{ROOT}:{ROOT / 'client'}"
        environment = {"PYTHONPATH": path, "MAGNETAR_TOKEN": self._token}
        title = f"{action}-{name}"
        return start(title, command, self._folder / f"{title}.log", environment)

    def _children(self) -> list[Child]:
        return [*self.producers.values(), *self.consumers.values()]

    async def progress(
        self, kind: Kind = Kind.ACKNOWLEDGED, topics: Collection[str] = TOPICS
    ) -> None:
        """Wait until a newly sent message of each topic has reached the stage `kind`."""
        seen, fresh, waiting = len(self.history.events()), set(), set(topics)

        def arrived() -> bool:
            nonlocal seen
            for child in self._children():
                if not child.alive:
                    raise Failure(f"client {child.name} exited:\n{child.log_end()}")
            for event in self.history.events()[seen:]:
                seen += 1
                if event.kind is Kind.SENT:
                    fresh.add((event.topic, event.message))
                elif event.kind is kind and (event.topic, event.message) in fresh:
                    waiting.discard(event.topic)
            return not waiting

        try:
            await require_eventually(f"new messages are {kind}", arrived, 0.1)
        except Failure as failure:
            raise Failure(f"{failure} (stalled: {', '.join(sorted(waiting))})") from None

    async def stop_producing(self) -> None:
        for child in self.producers.values():
            child.signal(signal.SIGTERM)
            await require_eventually(f"{child.name} exits", lambda child=child: not child.alive)
            require(child.process.returncode == 0, f"{child.name} failed:\n{child.log_end()}")

    async def drain(self, client: Client) -> None:
        """Let the consumers finish, and record the messages that the bookies have stored."""
        for topic in TOPICS:
            await require_eventually(
                f"{topic} has no backlog", lambda topic=topic: _is_drained(client, topic)
            )
        self._kill()
        for topic, kind in TOPICS.items():
            await client.admin.topics.unload(topic)  # empties the cache, and closes the ledgers
            if kind.retained:
                await self._read(client, topic)

    async def _read(self, client: Client, topic: str) -> None:
        async with await client.create_reader(topic, InitialPosition.Earliest) as reader:
            while await reader.has_message_available():
                for found in await reader.read_many(10_000, 60_000):
                    self.history.record(
                        Kind.STORED, topic, message_in(found.data), place_of(found.message_id)
                    )

    def _kill(self) -> None:
        for child in self._children():
            child.kill()

    def close(self) -> None:
        self._kill()
        self.history.close()


async def _is_drained(client: Client, topic: str) -> bool:
    if await client.admin.schedule.count(topic):
        return False
    stats = await client.admin.topics.stats(topic)
    return not any(one.backlog_messages for one in stats.subscriptions)
