"""Determines which data formats every process of the cluster can read.

A level is a version number for the stored formats and cluster features. Each process registers with
the highest level that it supports. A format is written only once all registered processes support
its level, which makes rolling upgrades possible.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, Protocol

from magnetar.runtime.clock import Clock

FIRST_LEVEL: Final = 1
"""The format version of release 0.1.0. It is assumed for a registration without a `level` field."""
SUSPECTS: Final = 2
"""The format version from which subscriptions store their suspect messages.

A message is suspect if its consumer was lost before acknowledging it. The message may have crashed
the consumer.
"""
LEDGER_PAGES: Final = 3
"""The format version from which the oldest part of a topic's ledger list may be stored in separate
nodes.
"""
STORED_ROLES: Final = 4
"""The format version from which a subscription stores the roles of the client that set its
dead-letter topic.
"""
REPAIR: Final = 5
"""The format version from which bookies re-replicate ledgers, and can be decommissioned while they
run.
"""
HAND_OFF: Final = 6
"""The format version from which brokers hand topics over to each other. From this version on,
brokers also respect draining and placement policies.
"""
REPLICATION: Final = 7
"""The format version that adds geo-replication, including its messages and its stored state."""
TOPIC_SUBSCRIPTIONS: Final = 8
"""The format version from which a subscription is stored once for all partitions of a topic."""
SOURCE_DETAILS: Final = 8
"""The format version from which the deduplication state includes batch sizes and each producer's
partitions.
"""
VERIFIED_REPLICATION: Final = 9
"""The format version from which geo-replication can verify that two clusters have the same
messages.
"""
EVEN_PLACEMENT: Final = 9
"""The format version from which an unowned topic is assigned to a broker by a BLAKE2 hash instead
of CRC32.
"""
RESIZING: Final = 10
"""The format version that adds the layouts of resized topics."""
EXTENDED_ENTRIES: Final = 11
"""The format version from which topics store batches of version 2, including Pulsar's."""
COMPACTION: Final = 11
"""The format version that adds the compacted runs of topics."""
SCHEMAS: Final = 11
"""The format version from which topics have schema histories."""
KAFKA_DATA: Final = 12
"""The format version from which topics store Kafka's batches, consumer groups and start offsets."""
TRANSACTIONS: Final = 12
"""The format version from which batches can be part of transactions."""
SCHEMA_IDS: Final = 12
"""The format version that adds the ids and subjects of Confluent's schema registry API."""
PRIORITIES: Final = 12
"""The format version from which topics index the priorities of their messages."""
QUEUES: Final = 12
"""The format version that adds exchanges, queues, bindings and MQTT's sessions."""
FIFO_SUBSCRIPTIONS: Final = 12
"""The format version from which a subscription can deliver one message per key at a time."""
HALF_MESSAGES: Final = 12
"""The format version from which brokers hide and decide half messages."""
TIMED_COMPACTION: Final = 13
"""The format version from which compaction can be due by age and combined with retention."""
KEPT_LIMITS: Final = 13
"""The format version from which a topic's deletion can keep its grants and limits."""
OFFSET_GAPS: Final = 13
"""The format version from which topics skip offsets after a restore from a backup."""
ABORTED_INPUTS: Final = 13
"""The format version from which a subscription stores the inputs of aborted transactions."""
REPLICATED_VALUES: Final = 13
"""The format version from which clusters compare and exchange the values of compacted topics."""
STORED_USERS: Final = 13
"""The format version that adds the users that are stored in the cluster."""
ACCESS_KEYS: Final = 13
"""The format version that adds the access keys of stored users."""
ACLS: Final = 13
"""The format version from which namespaces store ACLs, and brokers obey them."""
PATTERN_PERMISSIONS: Final = 13
"""The format version from which namespaces store RabbitMQ's permissions."""
TENANT_LIMITS: Final = 13
"""The format version from which tenants store limits, and brokers obey them."""
RELEASE_TIMES: Final = 13
"""The format version from which a topic stores when a transaction stopped hiding messages."""
OPERATOR_ABORTS: Final = 13
"""The format version from which a broker aborts a transaction for an operator."""
FEATURE_TRACES: Final = 13
"""The format version from which a broker traces a message to groups, sessions and queues."""
ENTRY_GROUPS: Final = 13
"""The format version from which bookies store several entries in one record."""
CONVERTED_GROUPS: Final = 13
"""The format version from which a consumer group can have members of both protocols."""
LARGE_MESSAGES: Final = 13
"""The format version from which topics accept messages of more than 8 MiB."""
SPILLED_LEDGERS: Final = 13
"""The format version from which queues in memory spill to ledgers that no topic lists."""
SHARE_GROUPS: Final = 13
"""The format version that adds the records of Kafka's share groups."""
REPLICATED_GROUPS: Final = 13
"""The format version from which the offsets of consumer groups are replicated to other clusters."""
QUEUE_POLICIES: Final = 13
"""The format version that adds the policies and defaults of queues, `reject-publish-dlx` and
consistent-hash exchanges.
"""
NAMESPACE_DESCRIPTIONS: Final = 13
"""The format version from which namespaces store a description and tags."""
MQTT_FLEETS: Final = 13
"""The format version that adds what MQTT's connections need to outlive their topic's owner."""
MQTT_EXCHANGE: Final = 13
"""The format version from which a namespace can join MQTT to the exchange `amq.topic`."""
RETAINED_RUNS: Final = 13
"""The format version that adds ledgers of retained MQTT messages, and positions in them."""
OWED_RUNS: Final = 13
"""The format version from which owed messages are copied out of a log that retention deletes."""
EXTENDED_FILTERS: Final = 13
"""The format version from which a stored filter can use all of RocketMQ's SQL grammar."""
GROUP_POLICIES: Final = 13
"""The format version from which policies choose the order and the start of RocketMQ's groups."""
OFFLOAD: Final = 13
"""The format version from which the ledgers of topics can be in an object store."""
BACKUPS: Final = 13
"""The format version from which brokers take part in backups."""
SKIPPED_MESSAGES: Final = 14
"""The format version from which a topic stores what its first subscription has skipped."""
STATE_SNAPSHOTS: Final = 14
"""The format version from which one entry of a state ledger can hold a whole snapshot."""
OUTER_GUARDS: Final = 14
"""The format version from which writers notice that a bucket was deleted and recreated."""
LONG_STRIPES: Final = 14
"""The format version from which consecutive entries of a striped ledger can share a write set."""
SUSPENDED_EXPIRY: Final = 14
"""The format version from which brokers obey the policy `expiry_suspended`."""
TOPIC_RESTORES: Final = 14
"""The format version from which one topic can be restored into a running cluster."""
QUEUE_DECLARERS: Final = 14
"""The format version from which a queue stores the role that gave it a dead-letter exchange."""
COMPARED_SCHEDULES: Final = 14
"""The format version from which a topic stores cancellations for peers that are restored."""
INACTIVITY: Final = 14
"""The format version from which inactive topics and subscriptions can be deleted."""
EVENTS: Final = 14
"""The format version that adds the history of events. An older backup would copy it."""
CLEARED_DELAYED: Final = 14
"""The format version from which a subscription stores which delayed messages it has cleared."""
ADMISSION_POLICIES: Final = 14
"""The format version from which policies restrict delays, subscribing and unencrypted messages."""
STORED_PROPERTIES: Final = 14
"""The format version from which namespaces and subscriptions store properties."""
ENCRYPTED_BATCHES: Final = 14
"""The format version from which subscriptions store acknowledgements within encrypted batches."""
OFFSET_EXPIRY: Final = 15
"""The format version from which a running group's offsets expire in the topics that it has left."""
RECENT_IDS: Final = 15
"""The format version from which a restore keeps the ledgers whose ids were allocated in advance."""
DEAD_LETTER_POLICIES: Final = 15
"""The format version from which a policy overrides the dead-letter policies of consumers."""
AUTOMATIC_RESIZING: Final = 15
"""The format version from which the leader resizes topics, and a resize records its reason."""
RECIPIENTS: Final = 16
"""The format version from which a redriven message can be for one subscription only."""
REPLICATED_DEAD_LETTERS: Final = 16
"""The format version from which a topic stores the acknowledgements that wait for a dead letter."""
SEPARATE_USERS: Final = 16
"""The format version from which users of a tenant and of the cluster with one name are separate."""
ENDED_SESSIONS: Final = 16
"""The format version from which brokers store the console's sessions that have ended."""
LEVEL: Final = 16
"""The newest format version that this release can read."""
MINIMUM: Final = 15
"""The oldest format version that this release writes, which is the previous release's newest."""
MINIMUM_RELEASE: Final = "0.6"
UPGRADE_REMEDY: Final = (
    f"upgrade all servers to {MINIMUM_RELEASE} first, or stop all servers once and start them with"
    " the new release"
)

NO_BOUND: Final = 1 << 30
GONE_S: Final = 600.0
"""The time for which a stopped process of an older release is still expected to come back."""


class HasLevel(Protocol):
    """A registration of a bookie or broker. `level` is the newest format version that the process
    can read.
    """

    @property
    def level(self) -> int: ...


def common_level(processes: Iterable[HasLevel]) -> int:
    """Return the newest format version that all the given processes can read.

    The result is never below MINIMUM, even if `processes` is empty or has an older process.
    """
    return max(MINIMUM, min((process.level for process in processes), default=MINIMUM))


class SteadyLevel:
    """The newest format version (level) that all processes can read, with a delay before it
    increases.

    The version increases only `GONE_S` after the last process of an older release has stopped. That
    process may just be restarting, and it could not read newer formats when it returns.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._level = self._last = NO_BOUND
        self._held_s = 0.0
        self._processes: tuple[HasLevel, ...] = ()
        self._common = MINIMUM

    def hold(self, level: int, gone_s: float) -> None:
        """Limit the format version to `level`, as if a process that reads only that version had
        stopped `gone_s` seconds ago.

        The limit ends `GONE_S` seconds after that stop.
        """
        self._level, self._last = max(level, MINIMUM), NO_BOUND
        self._held_s = self._clock.monotonic_s() - gone_s

    def update(self, processes: Collection[HasLevel]) -> int:
        """Return the format version that may be written now, given the running processes.

        Call this method whenever a process registers or stops, even if the result is not needed.
        The delay before the version increases is measured from that call.
        """
        if not processes:
            return MINIMUM
        now_s = self._clock.monotonic_s()
        if self._last <= self._level:
            self._held_s = now_s  # no change since the last call
        if (given := tuple(processes)) is not self._processes:  # this can run for each batch
            self._processes, self._common = given, common_level(given)
        self._last = self._common
        if self._last <= self._level or now_s - self._held_s >= GONE_S:
            self._level = self._last
        return self._level
