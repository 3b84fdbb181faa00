"""The faults of the long run. Each lasts until all clients have made progress in spite of it."""

import signal
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from random import Random

from server.local.process_cluster import ProcessCluster
from tests.chaos.zookeeper_ensemble import ZooKeeperEnsemble

SPARED_BROKER, SPARED_BOOKIE = SPARED = "broker-1", "bookie-1"
"""They are never restarted, so that a leak shows."""
FREEZE_S = 12
"""Longer than a metadata session."""
STORE_OUTAGE_S = 20


class Faults:
    """Each fault takes a stack, on which it leaves its repair."""

    def __init__(
        self,
        cluster: ProcessCluster,
        zookeeper: ZooKeeperEnsemble,
        admin,
        store: Path,
        topics: Sequence[str],
        random: Random,
    ) -> None:
        self._cluster, self._zookeeper, self._admin = cluster, zookeeper, admin
        self._store, self._topics, self._random = store, topics, random
        self.all: dict[str, Callable[[ExitStack], None]] = {
            "owner, bookie and ZooKeeper's leader killed": self._kill_three,
            "owner killed": self._kill_owner,
            "owner killed during a backup": self._kill_during_backup,
            "owner frozen": lambda stack: self._freeze(stack, self._owner()),
            "owner drained": self._drain,
            "two brokers killed": self._kill_brokers,
            "bookie killed": self._kill_bookie,
            "bookie frozen": lambda stack: self._freeze(stack, self._bookie()),
            "ZooKeeper's leader killed": self._kill_leader,
            "broker restarted": lambda _: cluster.restart(self._mortal_owner()),
            "object store gone": self._remove_store,
        }

    def _owner(self, topic: str = "") -> str:
        return self._admin.topics.stats(topic or self._random.choice(self._topics)).owner

    def _mortal_owner(self) -> str:
        if (owner := self._owner(topic := self._random.choice(self._topics))) == SPARED_BROKER:
            self._admin.brokers.drain(owner)
            owner = self._owner(topic)
            self._admin.brokers.resume(SPARED_BROKER)
        return self._cluster.broker_names[-1] if owner == SPARED_BROKER else owner

    def _bookie(self) -> str:
        return self._random.choice([x for x in self._cluster.bookie_names if x not in SPARED])

    def _kill(self, stack: ExitStack, *names: str) -> None:
        for name in names:
            assert self._cluster.children[name].alive, self._cluster.children[name].log_end()
            self._cluster.kill(name)
        stack.callback(self._cluster.start_again, *names)

    def _kill_owner(self, stack: ExitStack) -> None:
        self._kill(stack, self._mortal_owner())

    def _kill_during_backup(self, stack: ExitStack) -> None:
        owner = self._mortal_owner()
        self._admin.backups.start()
        time.sleep(self._random.uniform(0, 1))
        self._kill(stack, owner)

    def _kill_brokers(self, stack: ExitStack) -> None:
        self._kill(stack, *(x for x in self._cluster.broker_names if x not in SPARED))

    def _kill_bookie(self, stack: ExitStack) -> None:
        self._kill(stack, self._bookie())

    def _kill_leader(self, stack: ExitStack) -> None:
        self._zookeeper.kill(leader := self._zookeeper.named("leader"))
        stack.callback(self._zookeeper.restart, leader)

    def _kill_three(self, stack: ExitStack) -> None:
        self._kill(stack, self._mortal_owner(), self._bookie())
        self._kill_leader(stack)

    def _freeze(self, _stack: ExitStack, name: str) -> None:
        child = self._cluster.children[name]
        child.signal(signal.SIGSTOP)
        time.sleep(FREEZE_S)
        child.signal(signal.SIGCONT)

    def _drain(self, stack: ExitStack) -> None:
        self._admin.brokers.drain(owner := self._owner())
        stack.callback(self._admin.brokers.resume, owner)

    def _remove_store(self, stack: ExitStack) -> None:
        away = self._store.rename(self._store.with_name("away"))
        stack.callback(away.rename, self._store)
        time.sleep(STORE_OUTAGE_S)
