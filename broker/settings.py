"""What an operator can set on a broker: every limit of its queues and caches, and every time.

Errors about a limit that was reached name it as it is called here."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from ledger.limits import BookieClientLimits, LedgerLimits
from magnetar.enums import AccessControlMode
from magnetar.ids import BrokerId
from magnetar.runtime.network import Address
from magnetar.setting import group, setting
from metadata.ledger_pages import PAGE_LEDGERS

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB
TIB = 1024 * GIB
DAY_MS = 24 * 3_600_000
DEFAULT_LISTEN = Address("127.0.0.1", 6650)


@dataclass(frozen=True, slots=True)
class BlockLimits:
    """Where a block of a schedule's run ends."""

    message_bytes: int = setting(
        64 * KIB,
        4 * KIB,
        4 * MIB,
        "Bytes of scheduled messages in one block on disk; a larger message has its own block.",
    )
    messages: int = setting(512, 16, 4_096, "Scheduled messages in one block on disk.")
    tombstones: int = setting(4_096, 16, 32_768, "Cancelled messages listed in one block on disk.")
    names: int = setting(512, 16, 4_096, "Names of scheduled messages in one block on disk.")


@dataclass(frozen=True, slots=True)
class ReplicationLimits:
    """Sending topics to other clusters."""

    window_bytes: int = setting(
        32 * MIB,
        KIB,
        GIB,
        "Bytes of a topic that may be on their way to one peer; at least the wanted rate times"
        " the round-trip time.",
        section="Replication",
    )
    frame_bytes: int = setting(MIB, 1, 8 * MIB, "Bytes of entries that are sent in one frame.")
    acknowledgement_delay_s: float = setting(
        0.05, 0.001, 60, "Acknowledgements are collected for this long before they are sent."
    )
    heartbeat_s: float = setting(
        2.0,
        0.01,
        600,
        "How often an idle topic tells each peer that it is complete; costs a write at both ends.",
    )
    timeout_s: float = setting(
        30.0, 0.1, 3_600, "A link on which the peer confirms nothing for this long is replaced."
    )
    retry_max_s: float = setting(2.0, 0.01, 600, "Longest pause between attempts to reach a peer.")
    origin_runs: int = setting(
        100_000,
        1,
        500_000,
        "Runs of consecutive messages of one origin that a topic remembers, at about 300 bytes"
        " each. Acknowledgements of older messages are not replicated.",
    )
    held_chunks: int = setting(
        50_000,
        1,
        10_000_000,
        "Bitmaps of 4,096 messages that a topic keeps of acknowledgements whose messages have not"
        " arrived; further messages are delivered again.",
    )
    scan_interval_s: float = setting(
        10.0, 0.01, 3_600, "How often a broker looks for replicated topics without an owner."
    )
    scan_concurrency: int = setting(8, 1, 256, "Such topics that are loaded at a time.")


@dataclass(frozen=True, slots=True)
class ForwarderLimits:
    """Publishing to topics of other brokers, for dead letters and redriving."""

    max_producers: int = setting(
        256,
        1,
        100_000,
        "Producers open at a time to copy messages to other topics; further copies wait.",
        section="Copies to other topics",
    )
    idle_timeout_s: float = setting(
        30.0, 1, 3_600, "An unused producer for copies is closed after this."
    )
    open_timeout_s: float = setting(
        10.0, 1, 600, "Timeout for opening a producer on the other topic."
    )
    send_timeout_s: float = setting(
        15.0, 1, 600, "Timeout for publishing a copy; it is then retried, and stored once."
    )
    close_timeout_s: float = setting(2.0, 0.1, 60, "Timeout for closing such a producer.")


@dataclass(frozen=True, slots=True)
class QueueLimits:
    """Copies of one subscription on their way to one topic."""

    max_batch_bytes: int = setting(
        256 * KIB,
        KIB,
        4 * MIB,
        "Payload bytes copied to another topic in one batch; a larger message goes alone.",
    )
    max_batch_messages: int = setting(
        1_000, 1, 10_000, "Messages copied to another topic in one batch."
    )
    kept_bytes: int = setting(
        MIB,
        0,
        GIB,
        "Bytes kept in memory while they wait to be copied; the rest is read again from storage.",
    )
    retry_min_s: float = setting(
        1.0, 0.01, 3_600, "Pause before the first retry of a failed copy; doubles each time."
    )
    retry_max_s: float = setting(
        60.0,
        0.01,
        86_400,
        "Longest pause between retries of a failed copy.",
        at_least="retry_min_s",
    )


@dataclass(frozen=True, slots=True)
class MetricLimits:
    """How many series `/metrics` has."""

    namespaces: int = setting(
        200,
        0,
        10_000,
        "Namespaces with metrics of their own; the others are summed under an empty label.",
        section="Metrics",
    )
    topics: int = setting(
        0,
        0,
        10_000,
        "Topics with metrics of their own, in the order of loading; the others are summed by"
        " namespace. 0 turns metrics by topic and subscription off.",
    )
    subscriptions: int = setting(
        1_000,
        0,
        100_000,
        "Subscriptions of those topics with metrics of their own, largest backlog first.",
    )


@dataclass(frozen=True, slots=True)
class PullLimits:
    """Consumers of one topic that ask call by call."""

    sessions: int = setting(
        10_000, 1, 10_000_000, "Pull consumers per topic.", section="Pull consumers"
    )
    calls: int = setting(10_000, 1, 10_000_000, "Pull calls waiting at a time, per topic.")
    messages: int = setting(10_000, 1, 100_000, "Messages returned by one pull call.")
    response_bytes: int = setting(4 * MIB, KIB, 32 * MIB, "Bytes returned by one pull call.")
    wait_s: float = setting(60.0, 0, 3_600, "Longest time a pull call may wait for messages.")
    lease_s: float = setting(
        30.0,
        0.1,
        86_400,
        "Time to acknowledge pulled messages before they are redelivered, if the call sets none.",
    )
    longest_lease_s: float = setting(
        12 * 3600.0,
        1,
        7 * 86_400,
        "Longest such time that a pull call may set.",
        at_least="lease_s",
    )
    idle_s: float = setting(
        10.0,
        0.1,
        3_600,
        "An idle pull consumer without unacknowledged messages is removed after this.",
    )


@dataclass(frozen=True, slots=True)
class AdministrationLimits:
    """Calls of operators' commands, programs and browsers."""

    calls: int = setting(
        256,
        1,
        100_000,
        "Administration calls in progress, over all protocols together; further ones are refused.",
        section="Administration",
    )
    timeout_s: float = setting(60.0, 1, 3_600, "Longest time an administration call may take.")


@dataclass(frozen=True, slots=True)
class BalanceLimits:
    """Moving topics between live brokers."""

    moves_per_minute: int = setting(
        120,
        0,
        10_000,
        "Topics that the leader moves per minute; 0 turns balancing off.",
        section="Balancing and draining",
    )
    min_load: float = setting(
        2_000.0,
        0,
        1e9,
        "A broker with less load (messages plus KiB per second, in and out) keeps its topics.",
    )
    window_s: float = setting(
        20.0, 1, 60, "Load is measured over this time, less up to one `maintenance_interval_s`."
    )
    start_ratio: float = setting(
        1.2,
        1,
        100,
        "Balancing starts when a broker has this many times the mean load.",
        at_least="stop_ratio",
    )
    stop_ratio: float = setting(
        1.1, 1, 100, "Balancing stops when no broker has this many times the mean load."
    )
    trigger_delay_s: float = setting(
        5.0, 0, 86_400, "How long the load must be uneven before balancing starts."
    )
    cooldown_s: float = setting(
        15.0, 0, 86_400, "How long a topic stays on a broker before the leader may move it."
    )
    interval_s: float = setting(
        2.0, 0.1, 3_600, "Pause between two checks of load and placement policies."
    )
    reported_topics: int = setting(
        256, 1, 10_000, "Busiest topics of each broker from which the leader chooses."
    )
    settle_s: float = setting(
        2.0,
        0,
        600,
        "How long a hand-off waits for consumers that share a subscription to acknowledge the"
        " messages that they are working on.",
    )
    stop_s: float = setting(
        10.0, 0, 3_600, "How long a stopping broker hands topics over before it closes the rest."
    )
    max_concurrent_moves: int = setting(
        32, 1, 1_000, "Topics that a draining broker moves at a time."
    )
    call_timeout_s: float = setting(
        2.0, 0.1, 600, "Timeout for another broker to report its load or to prepare for a topic."
    )


@dataclass(frozen=True, slots=True)
class BrokerLimits:
    """Named bounds; each queue, cache, batch and retry in this room has its own."""

    tail_cache_bytes: int = setting(
        64 * MIB,
        MIB,
        TIB,
        "Cache of the newest messages of all topics, for consumers that keep up.",
        section="Memory",
    )
    pending_publish_bytes: int = setting(
        32 * MIB,
        64 * KIB,
        64 * GIB,
        "Bytes of one topic being written to bookies; above it, its producers wait.",
    )
    read_ahead_bytes: int = setting(
        MIB, 64 * KIB, 64 * MIB, "Bytes a subscription reads ahead of its consumers."
    )
    read_ahead_entries: int = setting(
        1_000, 1, 100_000, "Entries (stored batches) a subscription reads ahead of its consumers."
    )
    frame_bytes: int = setting(
        256 * KIB,
        4 * KIB,
        16 * MIB,
        "Messages for a consumer are sent together in frames of about this size.",
    )
    consumer_backlog_bytes: int = setting(
        MIB,
        64 * KIB,
        GIB,
        "Bytes queued on a consumer's connection; above it, dispatch to this consumer waits.",
    )
    forwarding_bytes: int = setting(
        32 * MIB,
        MIB,
        64 * GIB,
        "Bytes of messages being copied to other topics, such as dead-letter topics.",
    )

    in_flight_entries: int = setting(
        100_000,
        100,
        10_000_000,
        "Entries of a subscription that have unacknowledged messages; at the limit it delivers"
        " nothing new. An exclusive subscription without a limit on unacknowledged messages goes"
        " on, and redelivers from its cursor after a reconnect.",
        section="Subscriptions",
    )
    look_ahead_messages: int = setting(
        50_000,
        100,
        10_000_000,
        "Messages a subscription sets aside while their key or consumer is busy, to deliver those"
        " behind them.",
    )
    failover_drain_s: float = setting(
        10.0,
        0,
        3_600,
        "How long a new active consumer of a failover subscription waits for the previous one to"
        " acknowledge its messages, before they are redelivered.",
    )
    idle_owner_s: float = setting(
        2.0,
        0.1,
        3_600,
        "A Key_Shared consumer that accepts no messages loses its keys to others after this, if"
        " nothing is unacknowledged.",
    )
    state_stall_s: float = setting(
        10.0, 1, 3_600, "Delivery stops when acknowledgements could not be stored for this long."
    )
    acknowledge_positions: int = setting(
        100_000, 10_000, 1_000_000, "Messages in one acknowledgement or redelivery request."
    )

    remembered_batches: int = setting(
        1_024,
        1_024,
        10_000,
        "Newest batches remembered per producer; a batch sent again gets its original message ids.",
        section="Deduplication and the stored state of a topic",
    )
    automatic_sources: int = setting(
        10_000, 100, 1_000_000, "Producers without a name of their own remembered per topic."
    )
    automatic_source_idle_ms: int = setting(
        6 * 3_600_000,
        60_000,
        366 * DAY_MS,
        "How long a producer without a name of its own is remembered after its last use.",
    )
    checkpoint_entries: int = setting(
        2_000, 10, 1_000_000, "Entries between two saves of a topic's deduplication state."
    )
    checkpoint_bytes: int = setting(
        32 * MIB, MIB, 64 * GIB, "Bytes between two saves of a topic's deduplication state."
    )
    state_compaction_bytes: int = setting(
        8 * MIB,
        64 * KIB,
        GIB,
        "A topic's state ledger of this size is replaced by a snapshot, if that saves space.",
    )
    state_ledgers: int = setting(
        8, 1, 100, "State ledgers of a topic before a snapshot replaces them."
    )
    topic_page_ledgers: int = setting(
        PAGE_LEDGERS,
        10,
        1_000,
        "Ledgers in one metadata node; a topic with more than twice as many uses several nodes.",
    )

    schedule_memory_bytes: int = setting(
        24 * MIB,
        MIB,
        64 * GIB,
        "Bytes of scheduled messages in memory, over all topics; the rest is on disk. Above twice"
        " this, producers of delayed messages wait.",
        section="Scheduled messages",
    )
    schedule_ledger_bytes: int = setting(
        64 * MIB,
        MIB,
        64 * GIB,
        "Size of a schedule's log, beyond twice the bytes in memory, at which it is sorted"
        " into runs.",
    )
    schedule_runs: int = setting(32, 2, 1_000, "Sorted runs per schedule; more are merged.")
    schedule_runs_merged: int = setting(
        16, 2, 1_000, "Runs merged at once when a schedule has too many."
    )
    schedule_garbage_bytes: int = setting(
        64 * MIB,
        MIB,
        TIB,
        "Bytes of delivered and cancelled messages that may stay in runs before a merge.",
    )
    schedule_merge_bytes: int = setting(
        GIB, MIB, TIB, "Bytes written by one merge of runs, unless there are too many runs."
    )
    schedule_blocks: BlockLimits = group(BlockLimits, "schedule_blocks")
    schedule_entry_messages: int = setting(
        512, 1, 10_000, "Due messages appended to the topic in one entry."
    )
    schedule_entry_bytes: int = setting(
        128 * KIB, 4 * KIB, 4 * MIB, "Bytes of due messages appended to the topic in one entry."
    )
    schedule_entries_in_flight: int = setting(
        4, 1, 1_000, "Entries of due messages of one topic being written at a time."
    )
    schedule_entry_pause_ms: float = setting(
        5.0, 0, 1_000, "Pause in which due messages are collected for the next entry."
    )

    memory_bytes: int = setting(
        256 * MIB,
        MIB,
        TIB,
        "Bytes of messages in all non-persistent topics; above it the oldest are dropped, from the"
        " least active topic first.",
        at_least="memory_topic_bytes",
        section="Non-persistent topics",
    )
    memory_topic_bytes: int = setting(
        32 * MIB,
        64 * KIB,
        TIB,
        "Bytes of messages in one non-persistent topic; above it its oldest are dropped.",
        at_least="memory_segment_bytes",
    )
    memory_tail_bytes: int = setting(
        16 * MIB, 64 * KIB, TIB, "Cache of the newest messages of all non-persistent topics."
    )
    memory_segment_bytes: int = setting(
        MIB, 4 * KIB, GIB, "Bytes dropped at a time from a non-persistent topic."
    )
    probe_interval_s: float = setting(
        1.0,
        0.1,
        60,
        "Least time between two checks whether the broker of a non-persistent topic is alive.",
    )
    presumed_dead_s: float = setting(
        15.0,
        1,
        3_600,
        "How long a broker that failed such a check gets no non-persistent topics, unless it"
        " restarts.",
    )

    topics: int = setting(
        100_000, 1, 10_000_000, "Topics loaded per broker.", section="Numbers of topics and clients"
    )
    producers_per_topic: int = setting(10_000, 1, 10_000_000, "Producers per topic.")
    waiting_producers_per_topic: int = setting(
        1_000, 1, 1_000_000, "Producers waiting for exclusive access, per topic."
    )
    subscriptions_per_topic: int = setting(10_000, 1, 10_000_000, "Subscriptions per topic.")
    consumers_per_subscription: int = setting(10_000, 1, 10_000_000, "Consumers per subscription.")
    relays: int = setting(
        1_000, 0, 1_000_000, "Streams passed on to brokers that clients cannot reach themselves."
    )
    exclusive_return_s: float = setting(
        10.0,
        1,
        3_600,
        "How long an exclusive producer may take to reconnect after the topic moved to another"
        " broker, or its credentials ended; until then only fencing takes its place.",
    )

    pull: PullLimits = group(PullLimits, "pull")

    topic_watchers: int = setting(
        10_000,
        1,
        10_000_000,
        "Clients watching for new and deleted topics, per broker.",
        section="Clients that watch which topics exist",
    )
    topics_per_watch: int = setting(
        100_000, 1, 10_000_000, "Topics that one such client may name or match by a pattern."
    )
    watched_names: int = setting(100_000, 1, 10_000_000, "Topics watched by name, per namespace.")
    listing_pause_s: float = setting(
        0.2, 0.01, 60, "Least time between two listings of a watched namespace."
    )
    relist_interval_s: float = setting(
        60.0, 1, 86_400, "A watched namespace is listed again after this, even if unchanged."
    )

    administration: AdministrationLimits = group(AdministrationLimits, "administration")
    replication: ReplicationLimits = group(ReplicationLimits, "replication")

    balance: BalanceLimits = group(BalanceLimits, "balance")

    load_timeout_s: float = setting(
        30.0,
        1,
        3_600,
        "Timeout for loading a topic.",
        section="Loading, moving and visiting topics",
    )
    drain_timeout_s: float = setting(
        10.0, 0, 3_600, "How long closing a topic waits for messages being written."
    )
    close_grace_s: float = setting(
        2.0, 0, 600, "How long a stopping broker waits for its last answers to be sent."
    )
    read_retry_s: float = setting(0.2, 0.01, 60, "Pause before a failed read is retried.")
    idle_unload_s: float = setting(300.0, 1, 30 * 86_400, "An unused topic is unloaded after this.")
    maintenance_interval_s: float = setting(
        10.0, 0.1, 3_600, "Pause between two checks of each loaded topic for retention and expiry."
    )
    maintained_unused_topics: int = setting(
        5_000, 1, 10_000_000, "Loaded topics without clients checked each time; more take turns."
    )
    probe_timeout_s: float = setting(
        0.3, 0.01, 60, "Timeout for checking whether another broker is alive."
    )
    takeovers_per_second: float = setting(
        200.0,
        1,
        100_000,
        "Topics taken over per second from a broker that does not answer; others wait until its"
        " metadata session ends.",
    )
    takeover_pause_s: float = setting(
        5.0, 0.1, 3_600, "Least time between two such takeovers of the same topic."
    )
    topic_scan_interval_s: float = setting(
        300.0,
        1,
        30 * 86_400,
        "Pause between two rounds over unused topics, which apply retention and expiry.",
    )
    topic_scan_reads_per_second: float = setting(
        50.0, 0.1, 100_000, "Topic records read per second in such a round."
    )
    topic_scan_loads_per_second: float = setting(
        5.0, 0.1, 10_000, "Topics loaded per second in such a round."
    )
    schedule_scan_interval_s: float = setting(
        5.0,
        0.1,
        3_600,
        "Pause between two rounds that look for topics with scheduled messages and no broker.",
    )
    schedule_scan_reads_per_second: float = setting(
        200.0, 1, 100_000, "Topic records read per second in such a round."
    )
    schedule_scan_concurrency: int = setting(
        8, 1, 1_000, "Topics loaded at a time in such a round."
    )


@dataclass(frozen=True, slots=True)
class AuthenticationLimits:
    """What finding out who a client is may cost."""

    cache_s: float = setting(
        30.0,
        1,
        3_600,
        "Accepted credentials are checked again after this; on open streams, within twice this.",
        section="Authentication",
    )
    cached: int = setting(
        10_000, 1, 1_000_000, "Accepted credentials that are cached, and as many refused ones."
    )
    pending: int = setting(
        256, 1, 100_000, "Checks in progress per provider; further clients are told to try again."
    )
    timeout_s: float = setting(4.0, 0.1, 60, "Timeout for one check by one provider.")
    hashing_threads: int = setting(
        2, 1, 64, "Passwords of the users file that are checked at a time; each takes 64 MiB."
    )
    ldap_threads: int = setting(8, 1, 256, "Connections to the LDAP directory at a time.")
    jwks_refresh_s: float = setting(
        300.0, 1, 86_400, "The keys of an OpenID Connect provider are downloaded again after this."
    )
    refused_s: float = setting(
        30.0, 0, 600, "A refused password is refused again without a check for this long; 0: off."
    )


@dataclass(frozen=True, slots=True)
class OidcSettings:
    """The options `--oidc-…`."""

    issuers: tuple[str, ...] = ()
    audience: str = ""
    jwks_url: str = ""
    role_claim: str = "sub"
    groups_claim: str = ""
    token_file: str = ""
    trust_certs: str = ""


@dataclass(frozen=True, slots=True)
class LdapSettings:
    """The options `--ldap-…`."""

    urls: tuple[str, ...] = ()
    base: str = ""
    user_attribute: str = "uid"
    bind_dn: str = ""
    bind_password_file: str = ""
    group_roles: tuple[str, ...] = ()
    trust_certs: str = ""


@dataclass(frozen=True, slots=True)
class AccessSettings:
    """`magnetar.cli.operating.access_options` explains them."""

    mode: AccessControlMode = AccessControlMode.OFF
    token_key: str = ""
    token_algorithm: str = ""
    token_audience: str = ""
    token_issuer: str = ""
    superusers: tuple[str, ...] = ()
    certificate_role: str = ""
    users_file: str = ""
    plugins: tuple[str, ...] = ()
    oidc: OidcSettings = OidcSettings()
    ldap: LdapSettings = LdapSettings()
    limits: AuthenticationLimits = group(AuthenticationLimits, "authentication")
    metrics_roles: tuple[str, ...] = ()
    replication_roles: tuple[str, ...] = ()
    protect_limits: bool = False


@dataclass(frozen=True, slots=True)
class BrokerSettings:
    """`advertised` is what lookup answers with, port 0 in it the one listened on; None: the
    address listened on."""

    broker_id: BrokerId
    listen: Address = DEFAULT_LISTEN
    advertised: Address | None = None
    admin_listen: Address | None = None
    tls_port: int | None = None
    """The port for gRPC over TLS, if it is not that of `listen`."""
    listeners: Mapping[str, Address] = field(default_factory=dict, hash=False)
    """What lookup answers to clients that name a listener."""
    machine: str = ""
    """Tells this running system from others with the same name and addresses."""
    limits: BrokerLimits = group(BrokerLimits)
    metrics: MetricLimits = group(MetricLimits, "metrics")
    forwarding: ForwarderLimits = group(ForwarderLimits, "forwarding")
    queues: QueueLimits = group(QueueLimits, "forwarding")
    ledger: LedgerLimits = group(LedgerLimits, "ledger")
    bookie_links: BookieClientLimits = group(BookieClientLimits, "bookie_links")
    access: AccessSettings = group(AccessSettings)
