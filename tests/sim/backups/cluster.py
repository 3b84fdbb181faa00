"""Compares a restored backup of the cluster workload with what its clients saw."""

from dataclasses import dataclass, replace
from math import inf

from tests.sim.backups.restored import RestoredWorld
from tests.sim.backups.watch import Backup
from tests.sim.checkers import StoredMessage, check_dead_letters, check_log
from tests.sim.client_process import SimConsumer
from tests.sim.cluster_world import DEAD, SUBSCRIPTION, ClusterWorld, TopicAuditor
from tests.sim.history import Appended
from tests.sim.log_owner import TOPIC
from tests.sim.loop import SimulationError

Key = tuple[str, int]
QUIET_S = 1.0
DELIVERY_S = 30.0


@dataclass(frozen=True, slots=True)
class ClientState:
    confirmed: list[Appended]
    acknowledgements_sent: set[Key]
    consumed_durably: set[Key]
    sent: set[Key]


class RestoringClusterWorld(ClusterWorld):
    """The cluster workload. If it takes backups, it ends by restoring one."""

    def client_state(self) -> ClientState:
        history = self.history
        sent, durable = {*history.acknowledgements_sent}, {*history.consumed_durably}
        return ClientState([*history.acks], sent, durable, {*history.messages})

    async def check_restore(self, backup: Backup) -> None:
        restored = RestoredWorld(self, backup)
        await restored.restore()
        consumer = SimConsumer(restored, "final", SUBSCRIPTION)
        consumer.final = True
        consumer.start()
        await _until_delivered(restored, consumer)
        restored.process.stop()
        consumer.stop()
        dead = await restored.dead_letters()
        auditor = TopicAuditor(restored)
        auditor.start()
        await self.within("B5 the log is read", 30.0, lambda: auditor.stored is not None)
        history = replace(self.history, acks=backup.before.confirmed)
        first = None if self.config.keep_log else auditor.first
        found = [
            *check_log(history, auditor.stored, (), first),
            *check_dead_letters(history, dead),
            *self._check_backlog(backup, auditor.stored, consumer.received, _keys(dead)),
        ]
        self.violations += [f"B1 in the restored cluster: {one}" for one in found[:10]]
        restored.stop_everything()

    def _check_backlog(
        self, backup: Backup, stored: list[StoredMessage], received: set[Key], dead: set[Key]
    ) -> list[str]:
        confirmed = _keys(backup.before.confirmed)
        schedule, sent = self.schedule, backup.after.sent
        expected = {key for key in confirmed if not schedule.may_be_cancelled(key, sent)}
        revived = {key for key in received if schedule.keys.replaced_s(key, confirmed) < inf}
        revived -= self.history.seen_messages
        skipped = (expected | _keys(stored)) - received - dead - backup.after.acknowledgements_sent
        again = received & backup.before.consumed_durably
        return [
            *(f"{key} is neither delivered nor a dead letter" for key in sorted(skipped)),
            *(f"{key} was acknowledged, and is delivered again" for key in sorted(again)),
            *(f"{key} was replaced, and is delivered" for key in sorted(revived)),
        ]


def _keys(messages: list[Appended] | list[StoredMessage]) -> set[Key]:
    return {(one.producer, one.sequence_id) for one in messages}


async def _until_delivered(restored: RestoredWorld, consumer: SimConsumer) -> None:
    """Wait until nothing is delayed, forwarded, read or delivered any more."""
    for _ in range(int(DELIVERY_S / QUIET_S)):
        count = len(consumer.received)
        await restored.process.clock.sleep(QUIET_S)
        topic = restored.process.broker.registry.get(TOPIC)
        is_busy = not restored.subscribed or topic.schedule.count or topic.is_forwarding
        is_busy = is_busy or topic.subscription_named(SUBSCRIPTION).view.is_reading
        if not is_busy and count == len(consumer.received):
            return
    raise SimulationError(f"B5 {TOPIC} or {DEAD} does not come to rest in the restored cluster")
