"""Faults that Magnetar once had, which the lifecycle test must find: each as replaced text."""

from __future__ import annotations

from tests.sim.mutant_catalog import Change, Mutant

CATALOG = (
    Mutant("refusal_deletes_some_partitions", "each partition deletes, or refuses, by itself", (
        Change("broker/administration/routed_subscriptions.py",
               "if whole := await self._operations.topic(topic):\n"
               "            await self._operations.run(whole, Proposal(\n"
               "                OperationKind.UNSUBSCRIBE",
               "if whole := None:\n"
               "            await self._operations.run(whole, Proposal(\n"
               "                OperationKind.UNSUBSCRIBE"),
        Change("broker/administration/routed_subscriptions.py",
               "if not force and len(await self._routing.names(topic)) > 1:", "if False:"),
    )),
    Mutant("reconnecting_sets_options", "the consumer that is back first sets the options", (
        Change("broker/subscriptions/agreement.py",
               "if not subscription.in_use and joining is Joining.NEW:",
               "if not subscription.consumers:"),
    )),
    Mutant("new_partitions_lack_subscriptions", "growing changes only the number of partitions", (
        Change("broker/broker.py", "await self.topic_subscriptions.load(topic)", "pass"),
    )),
    Mutant("close_hides_failed_sends", "closing a producer that has ended raises nothing", (
        Change("client/magnetar/sending/producer.py",
               "            await self._stop()\n        self._failures.raise_first()\n",
               "            await self._stop()\n"),
    )),
    Mutant("restored_site_repeats_origin_ids", "the peer drops new messages as duplicates", (
        Change("broker/replication/own_ids.py",
               "return max(replica.clock.wall_ms() * LEDGERS_PER_MS,"
               " offsets[-1].offset if offsets else 0)",
               "return 0"),
    )),
    Mutant("old_deletion_removes_successor", "a peer's deletion removes a later subscription", (
        Change("broker/replication/shared_subscriptions.py",
               "return not adopted and subscription.created_ms > deletion.generation",
               "return False"),
    )),
    Mutant("renewal_counts_as_failure", "an expiring token fails all prefetched messages", (
        Change("broker/conversation.py",
               "return self if self.login is None else self.login.principal", "return self"),
        Change("broker/access/admissions.py",
               "(one.principal.login or one.session).end(CredentialsEnded(reason))",
               "one.session.end(ConnectionFailed(reason))"),
        Change("broker/access/admissions.py",
               "from magnetar.errors import ", "from magnetar.errors import ConnectionFailed, "),
    )),
)
