"""Former defects that the lifecycle test must find, each as replacements of source text."""

from __future__ import annotations

from dataclasses import dataclass

from tests.sim import mutant_catalog
from tests.sim.mutant_catalog import Change


@dataclass(frozen=True, kw_only=True)
class Mutant(mutant_catalog.Mutant):
    sites: int
    """The number of sites of the seeds that are tried."""
    symptom: str
    """A regular expression for the violation, so that no other failure counts as finding it."""


CATALOG = (
    Mutant(
        "refusal_deletes_some_partitions",
        "each partition deletes, or refuses, by itself",
        (
            Change(
                "broker/administration/routed_subscriptions.py",
                "    ) -> None:\n        if whole := await self._operations.topic(topic):\n",
                "    ) -> None:\n        if whole := None:\n",
            ),
            Change(
                "broker/administration/routed_subscriptions.py",
                "if not force and len(await self._routing.names(topic)) > 1:",
                "if False:",
            ),
        ),
        sites=1,
        symptom="a refused call changed something",
    ),
    Mutant(
        "reconnecting_sets_options",
        "the consumer that is back first sets the options",
        (
            Change(
                "broker/subscriptions/agreement.py",
                "if not subscription.in_use and joining is Joining.NEW:",
                "if not subscription.consumers:",
            ),
        ),
        sites=1,
        symptom="max_deliveries",
    ),
    Mutant(
        "new_partitions_lack_subscriptions",
        "growing changes only the number of partitions",
        (Change("broker/topic_loader.py", "await self.subscriptions.load(topic)", "pass"),),
        sites=1,
        symptom="has no subscription|lacks",
    ),
    Mutant(
        "close_hides_failed_sends",
        "closing a producer that has ended raises nothing",
        (
            Change(
                "client/magnetar/sending/producer.py",
                "await self._close_link()\n        self._failures.raise_first()\n",
                "await self._close_link()\n",
            ),
            Change(
                "client/magnetar/sending/partitioned_producer.py",
                "wake()\n        self._partitions.failures.raise_first()\n",
                "wake()\n",
            ),
        ),
        sites=1,
        symptom="a failed send was hidden",
    ),
    Mutant(
        "restored_site_repeats_origin_ids",
        "the peer drops new messages as duplicates",
        (
            Change(
                "broker/replication/own_ids.py",
                "return max(replica.clock.wall_ms() * LEDGERS_PER_MS,"
                " offsets[-1].offset if offsets else 0)",
                "return 0",
            ),
        ),
        sites=2,
        symptom="lacks|does not catch up",
    ),
    Mutant(
        "old_deletion_removes_successor",
        "a peer's deletion removes a later subscription",
        (
            Change(
                "broker/replication/shared_subscriptions.py",
                "return not adopted and subscription.created_ms > deletion.generation",
                "return False",
            ),
        ),
        sites=2,
        # The deletion arrives in the background, so also during a call that is refused.
        symptom=r"has no subscription|is gone|lacks|a refused call changed something.*None\)",
    ),
    Mutant(
        "renewal_counts_as_failure",
        "an expiring token fails all prefetched messages",
        (
            Change(
                "broker/api.py",
                "return self if self.login is None else self.login.principal",
                "return self",
            ),
            Change(
                "broker/access/reauthorization.py",
                "(one.principal.login or one.session).end(CredentialsEnded(reason))",
                "one.session.end(ConnectionFailed(reason))",
            ),
            Change(
                "broker/access/reauthorization.py",
                "from magnetar.errors import ",
                "from magnetar.errors import ConnectionFailed, ",
            ),
        ),
        sites=1,
        symptom="a healthy message was counted as failed",
    ),
)
