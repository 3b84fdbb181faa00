"""The messages between simulated clients and brokers, as plain objects.

They follow the protocol of `proto/magnetar/wire/broker.proto`, without its encoding.
"""

from dataclasses import dataclass

from broker.api.requests import Delivery, LookupResult, MessagePosition, OpenConsumer, Receipt
from broker.topic.schedule.interface import ScheduleResult
from magnetar.entry import SchedulePlace
from magnetar.errors import MagnetarError


@dataclass(frozen=True, slots=True)
class Hello:
    """A probe of whether a broker is alive, and its response."""


@dataclass(frozen=True, slots=True)
class Lookup:
    topic: str
    unreachable_address: str = ""


@dataclass(frozen=True, slots=True)
class LookedUp:
    result: LookupResult | None
    error: MagnetarError | None = None


@dataclass(frozen=True, slots=True)
class OpenProducer:
    topic: str
    name: str
    epoch: int
    relay: bool = False


@dataclass(frozen=True, slots=True)
class ProducerOpened:
    name: str
    epoch: int
    last_sequence_id: int
    max_message_bytes: int


@dataclass(frozen=True, slots=True)
class Publish:
    batches: list[bytes]


@dataclass(frozen=True, slots=True)
class Receipts:
    receipts: list[Receipt]


@dataclass(frozen=True, slots=True)
class Ended:
    """The stream ends with an error."""

    error: MagnetarError


@dataclass(frozen=True, slots=True)
class Subscribe:
    request: OpenConsumer
    relay: bool = False


@dataclass(frozen=True, slots=True)
class Subscribed:
    consumer_id: int
    return_token: str = ""


@dataclass(frozen=True, slots=True)
class Permits:
    messages: int


@dataclass(frozen=True, slots=True)
class Deliveries:
    deliveries: list[Delivery]


@dataclass(frozen=True, slots=True)
class Acknowledge:
    request_id: int
    individual: list[MessagePosition]
    cumulative: MessagePosition | None


@dataclass(frozen=True, slots=True)
class Redeliver:
    positions: list[MessagePosition]


@dataclass(frozen=True, slots=True)
class GiveBack:
    """A negative acknowledgement, which counts as a failed delivery if `counted` is set."""

    positions: list[MessagePosition]
    delay_ms: int
    counted: bool


@dataclass(frozen=True, slots=True)
class Begin:
    """A report that the application now starts to handle these suspect messages."""

    request_id: int
    positions: list[MessagePosition]


@dataclass(frozen=True, slots=True)
class Done:
    request_id: int
    error: MagnetarError | None


@dataclass(frozen=True, slots=True)
class ChangeSchedule:
    """A request to cancel `places`, or to move the only one if `deliver_at_ms` is set.

    Without places, it lists the schedule.
    """

    request_id: int
    topic: str
    places: list[SchedulePlace]
    deliver_at_ms: int | None


@dataclass(frozen=True, slots=True)
class ScheduleResponse:
    """The response to `ChangeSchedule`. `by_owner` is false if the broker had been replaced."""

    request_id: int
    results: list[ScheduleResult]
    by_owner: bool
    error: MagnetarError | None = None


@dataclass(frozen=True, slots=True)
class Close:
    """An orderly close of the stream by the client."""


@dataclass(frozen=True, slots=True)
class PeerCall:
    """A call of a method of `broker.cluster.balance.peer.Peer`."""

    method: str
    arguments: tuple[object, ...]


@dataclass(frozen=True, slots=True)
class PeerResponse:
    result: object
