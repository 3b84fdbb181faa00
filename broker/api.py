"""Requests that clients make to a broker, and its answers, independent of the protocol."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import NamedTuple
from urllib.parse import unquote

from broker.selector import MessageFilter
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    InvalidFrame,
    MagnetarError,
    Unauthorized,
)
from magnetar.identity import Credentials
from magnetar.runtime.network import Address

REDRIVE_TIMEOUT_S = 30.0
WHOLE_ENTRY = -1
"""As a batch index: all messages of the entry."""


class ChecksumMismatch(InvalidFrame):
    """A batch was damaged in transit; send it again."""


class NotServing(ConnectionFailed):
    """This broker is joining or leaving the cluster, or has no session: ask another one."""


class NotPermitted(Unauthorized):
    """The caller is authenticated, but lacks the permission."""


class CredentialsEnded(ConnectionFailed):
    """A stream's credentials expired, were revoked or changed. Its producer or consumer keeps its
    place for a moment, since the client may reconnect with new ones."""


@dataclass(eq=False, slots=True)
class Login:
    """The credentials of one open stream, which its client may renew."""

    principal: Principal
    ended: bool = False
    on_end: list[OnEnded] = field(default_factory=list)
    renew_at_owner: Callable[[], Awaitable[None]] | None = None
    """Renews a relayed stream at the topic's owner too."""

    def end(self, error: CredentialsEnded) -> None:
        self.ended = True
        for end in self.on_end:
            end(error)


@dataclass(frozen=True, slots=True)
class Principal:
    """Who asks, and from where. `problem` says why nobody knows who it is; empty, the role counts
    until `ends_ms`, in milliseconds since 1970, if it ends. Where nobody has to log in there is
    only the peer."""

    peer: str
    role: str = ""
    ends_ms: float | None = None
    problem: str = ""
    is_broker: bool = False
    """Asks for the cluster's own work, and may do everything."""
    via: str = ""
    """The broker that passed the request on, if one did."""
    groups: tuple[str, ...] = ()
    token_id: str = ""
    credentials: Credentials | None = None
    """Kept to check them again while a stream is open; never passed on."""
    login: Login | None = field(default=None, compare=False, repr=False)

    @property
    def current(self) -> Principal:
        """The same caller with its latest credentials."""
        return self if self.login is None else self.login.principal

    @property
    def roles(self) -> tuple[str, ...]:
        """The caller's role and groups; the permissions of all apply."""
        return (self.role, *self.groups) if self.role else ()

    @property
    def host(self) -> str:
        """The peer without its port: gRPC has `ipv4:HOST:PORT` or `ipv6:%5BHOST%5D:PORT`."""
        scheme, _, address = self.peer.partition(":")
        if scheme not in ("ipv4", "ipv6"):
            return self.peer
        return unquote(address).rpartition(":")[0].strip("[]")

    def __str__(self) -> str:
        who = self.role or ("a broker" if self.is_broker else "nobody known")
        token = f" with token {self.token_id}" if self.token_id else ""
        return f"{who} from {self.peer}{token}{f' by way of {self.via}' if self.via else ''}"


SYSTEM = Principal("this broker", is_broker=True)
"""The principal of work that the broker does on its own behalf."""


class SubscriptionKind(IntEnum):
    """How consumers share a subscription."""

    EXCLUSIVE = 0
    SHARED = 1
    FAILOVER = 2
    KEY_SHARED = 3
    BROADCAST = 4


class HoldFailedKeys(IntEnum):
    """Whether a failed message holds back later messages with the same key."""

    DEFAULT = 0
    HOLD = 1
    PASS = 2


class ConsumerEvent(Enum):
    """Notifications to a consumer, besides its messages."""

    BECAME_ACTIVE = "it is the one that is served"
    STANDS_BY = "another one is served"
    END_OF_TOPIC = "the topic is terminated, and everything was delivered"
    ACKNOWLEDGE_AT_ONCE = "messages wait for what it acknowledges"


class Joining(IntEnum):
    """Whether a consumer may change the filter and the options of its subscription."""

    NEW = 0
    RECONNECTING = 1
    MOVED = 2
    """It reconnects at another site, or to a topic in memory: the subscription may be new there."""
    AGREED = 3
    """It is new, and its settings were already decided for all partitions."""


class InitialPosition(IntEnum):
    """Where a new subscription starts."""

    LATEST = 0
    EARLIEST = 1


class AccessMode(IntEnum):
    """Whether other producers may publish to the topic at the same time."""

    SHARED = 0
    EXCLUSIVE = 1
    WAIT_FOR_EXCLUSIVE = 2
    EXCLUSIVE_WITH_FENCING = 3


@dataclass(frozen=True, slots=True)
class MessagePosition:
    """Messages of an entry as clients name them.

    `batch_index` -1 is the whole entry; a `batch_mask` other than 0 takes the place of the index
    and has a bit for every message that is meant.
    """

    ledger_id: int
    entry_id: int
    batch_index: int = WHOLE_ENTRY
    batch_mask: int = 0
    epoch: int | None = None
    """The subscription's epoch when the message was delivered, if the client says."""

    def mask_of(self, count: int) -> int:
        """The messages meant of an entry with `count`; raises InvalidArgument beyond them."""
        if self.batch_mask:
            if self.batch_mask.bit_length() <= count:
                return self.batch_mask
        elif self.batch_index == WHOLE_ENTRY:
            return (1 << count) - 1
        elif 0 <= self.batch_index < count:
            return 1 << self.batch_index
        raise InvalidArgument(f"entry {self.ledger_id}:{self.entry_id} has only {count} messages")


def masks_by_entry(positions: Sequence[MessagePosition]) -> dict[tuple[int, int], int]:
    """Bitmap of the messages that a consumer still holds, by entry; -1: all of them."""
    found: dict[tuple[int, int], int] = {}
    for position in positions:
        key = (position.ledger_id, position.entry_id)
        mask = position.batch_mask or (
            -1 if position.batch_index < 0 else 1 << position.batch_index
        )
        found[key] = found.get(key, 0) | mask
    return found


@dataclass(slots=True)
class Receipt:
    """The result of publishing one batch. `entry_id` -1 without an error: it was stored earlier,
    and its id is no longer known.

    `scheduled`: the messages are delayed, and the ids are their places in the schedule."""

    first_sequence_id: int
    count: int
    ledger_id: int = 0
    entry_id: int = -1
    error: MagnetarError | None = None
    settled: bool = False
    scheduled: bool = False
    request_id: str = ""
    """Set if the result is to be logged."""
    parts: tuple[tuple[int, int, int, int], ...] = ()
    """For a repeated batch that was batched differently before: the entries with consecutive
    sequence ids that hold its messages, as (first sequence id, count, ledger, entry)."""


class Pace(NamedTuple):
    """A topic's publish rate (0: no limit), and whether it holds one producer back."""

    messages_per_s: int = 0
    bytes_per_s: int = 0
    throttled: bool = False


class Delivery(NamedTuple):
    """An entry for a consumer, as stored. `skip`: bitmap of batch indexes that are not meant.

    With `picked` the entry was cut, and holds the messages of that bitmap only.
    """

    ledger_id: int
    entry_id: int
    entry: bytes
    skip: bytes
    redelivery_count: int
    epoch: int
    picked: bytes = b""
    suspects: bytes = b""
    """Bitmap of the messages that a consumer held when its connection was lost."""
    last_chance: bool = False
    """The suspects are given up if another consumer is lost with them."""


@dataclass(frozen=True, slots=True)
class Access:
    """What a producer asks for. `topic_epoch` is the one it was told before, 0 if never;
    `waiting` is called when it has to wait for its turn. `partitions` is the number that a named
    producer knows the topic to have."""

    mode: AccessMode = AccessMode.SHARED
    topic_epoch: int = 0
    waiting: Callable[[], None] = lambda: None
    partitions: int = 0


SHARED_ACCESS = Access()


@dataclass(frozen=True, slots=True)
class OpenConsumer:
    """How a consumer opens. An empty `subscription` makes it a reader, which keeps no cursor."""

    topic: str
    subscription: str
    kind: SubscriptionKind = SubscriptionKind.EXCLUSIVE
    initial_position: InitialPosition = InitialPosition.LATEST
    durable: bool = True
    consumer_name: str = ""
    start: MessagePosition | None = None
    start_inclusive: bool = False
    filter: MessageFilter | None = None
    start_time_ms: int = 0
    """A new subscription begins with the first message stored then or later; 0 does not count."""
    hold_failed_keys: HoldFailedKeys = HoldFailedKeys.DEFAULT
    max_deliveries: int = 0
    """Deliveries after which a message goes to the dead-letter topic; 0: unlimited."""
    dead_letter_topic: str = ""
    """Empty: the default one."""
    must_exist: bool = False
    """Do not create the topic; see TopicCatalog.obtain."""
    reports_begun: bool = False
    """The consumer tells when its application gets a suspect, and may reconnect for its
    messages."""
    return_token: str = ""
    """The token from its previous connection."""
    unacknowledged: Sequence[MessagePosition] = ()
    """Messages of that connection that its application still has."""
    replicated: bool = False
    """Mark the subscription as replicated."""
    roles: tuple[str, ...] = ()
    """The roles of the client that names `dead_letter_topic`; set by the broker."""
    host: str = ""
    """Where the client is; the broker fills it in."""
    peer: str = ""
    """Its connection; see `Principal`."""
    joining: Joining = Joining.NEW
    whole_topic: bool = False
    """The consumer subscribes to all partitions, of which `topic` is one."""
    subscribed_ms: int = 0
    """When the consumer's pattern subscription began; 0 without a pattern."""
    skipped_messages: int = 0
    """What the subscription skipped in all partitions, if this request created it; the broker fills
    it in."""


@dataclass(frozen=True, slots=True)
class PullRequest:
    """Limits of one pull call."""

    max_messages: int
    max_bytes: int
    wait_s: float
    lease_s: float
    subscribe_only: bool = False
    """Create the subscription if it is missing, and return no messages."""


@dataclass(frozen=True, slots=True)
class Failed:
    """Failed messages, to be redelivered after a delay and counted as failed."""

    positions: Sequence[MessagePosition]
    delay_ms: int = 0
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Settlement:
    """What a pulling client did with the messages it received."""

    subscription: str
    consumer_name: str
    individual: Sequence[MessagePosition] = ()
    cumulative: MessagePosition | None = None
    negative: Sequence[Failed] = ()
    unused: Sequence[MessagePosition] = ()
    """Returned unprocessed: redelivered without counting as failed."""
    extend: Sequence[MessagePosition] = ()
    lease_s: float = 0.0
    close: bool = False
    """The client is done; messages that it still holds are returned as `unused`."""


@dataclass(frozen=True, slots=True)
class RedriveRequest:
    """Move dead letters to the topic `to`, or back to their original topics if it is empty.
    `max_messages` 0: all that exist now."""

    topic: str
    subscription: str
    to: str = ""
    filter: MessageFilter | None = None
    max_messages: int = 0
    stall_timeout_s: float = REDRIVE_TIMEOUT_S


@dataclass(slots=True)
class RedriveProgress:
    """Counts of messages."""

    moved: int = 0
    unwanted: int = 0
    without_target: int = 0
    refused: int = 0
    problem: str = ""
    targets: dict[str, int] = field(default_factory=dict)
    done: bool = False


@dataclass(frozen=True, slots=True, order=True)
class CatalogTopic:
    """A topic as users see it. `partitions` 0: it is not partitioned."""

    name: str
    partitions: int = 0


@dataclass(frozen=True, slots=True)
class HeldUp:
    """The next messages of a consumer cannot be read."""

    reason: str


@dataclass(frozen=True, slots=True)
class Withdrawn:
    """The messages up to and including this one were skipped; prefetched ones are to be dropped."""

    through: MessagePosition


@dataclass(frozen=True, slots=True)
class Repositioned:
    """The subscription was moved by a seek; deliveries of earlier epochs are to be dropped."""

    epoch: int


Notification = ConsumerEvent | HeldUp | Withdrawn | Repositioned


@dataclass(frozen=True, slots=True)
class LookupResult:
    """`here`: this broker is the owner, and serves the client where it asked. `relay`: the owner
    lives but the client cannot reach it; open here and ask for a relay.

    With `partitions` there is no owner: each partition is to be looked up.
    """

    owner_address: str
    topic: str
    relay: bool = False
    partitions: int = 0
    here: bool = False


def found_here(address: Address, topic: str, unreachable_address: str) -> LookupResult:
    """Clients of release 0.1.0 do not know `here`. One that could not reach this broker under the
    address told before asks for a relay instead, where it asked: it ends at this broker."""
    own = str(address)
    return LookupResult(own, topic, relay=own == unreachable_address, here=True)


OnReceipts = Callable[[list[Receipt]], None]
"""Takes receipts in the order of the batches, several at a time."""

OnDeliveries = Callable[[list[Delivery]], None]
"""Takes the deliveries of one frame."""

OnEvent = Callable[[Notification], None]

OnEnded = Callable[[MagnetarError], None]
"""The broker ends the session; called at most once, and never after the client's own close."""

OnProgress = Callable[[RedriveProgress], None]

OnTopics = Callable[[list[CatalogTopic]], None]
"""Takes everything that a watcher is to see, by name."""
