"""Trims the messages collected for a pull to the requested size."""

from collections.abc import Sequence

from broker.api.requests import Delivery, MessagePosition
from broker.topic.log.cut_entry import bitmap
from magnetar.entry import EntryView, indexes_of, parse_header, parse_prefix, select
from magnetar.errors import InvalidFrame, NotSupported


def delivered_mask(delivery: Delivery) -> int:
    """Return a bitmap of the delivered messages within their entry."""
    if delivery.picked:
        return int.from_bytes(delivery.picked, "little")
    count = parse_header(parse_prefix(delivery.entry)[1]).count
    return ((1 << count) - 1) & ~int.from_bytes(delivery.skip, "little")


def delivered_position(delivery: Delivery) -> MessagePosition:
    """Return the position that selects the delivered messages of an entry."""
    return MessagePosition(
        delivery.ledger_id, delivery.entry_id, batch_mask=delivered_mask(delivery)
    )


def trim_to_bytes(
    deliveries: Sequence[Delivery], max_bytes: int
) -> tuple[list[Delivery], list[MessagePosition]]:
    """Trim deliveries to at most `max_bytes`, but always keep at least one message.

    Return the deliveries to send and the positions of the removed messages.
    """
    left = max_bytes
    for number, delivery in enumerate(deliveries):
        if len(delivery.entry) > left:
            kept, rest = _split(delivery, left, at_least_one=number == 0)
            later = map(delivered_position, deliveries[number + 1 :])
            return [*deliveries[:number], *kept], [*rest, *later]
        left -= len(delivery.entry)
    return list(deliveries), []


def isolate_last_attempt(
    deliveries: Sequence[Delivery], max_deliveries: int
) -> tuple[list[Delivery], list[MessagePosition]]:
    """Trim deliveries so that a message on its last allowed attempt is sent alone.

    The message has failed before, and may crash the worker. A crash counts as a failure for every
    message in the response, so healthy messages could be dead-lettered too. Return the deliveries
    to send and the positions of the removed messages.
    """
    for number, delivery in enumerate(deliveries):
        if delivery.redelivery_count > 0 and 0 < max_deliveries <= delivery.redelivery_count + 1:
            later = [*map(delivered_position, deliveries[number + 1 :])]
            if number:
                return list(deliveries[:number]), [delivered_position(delivery), *later]
            kept, rest = _split(delivery, 0, at_least_one=True)
            return kept, [*rest, *later]
    return list(deliveries), []


def _split(
    delivery: Delivery, max_bytes: int, *, at_least_one: bool
) -> tuple[list[Delivery], list[MessagePosition]]:
    prefix_view = memoryview(delivery.entry)
    _, batch = parse_prefix(prefix_view)
    mask = delivered_mask(delivery)
    indexes = indexes_of(mask)
    try:
        view = EntryView(batch, verify=False)
        # A cut entry contains only the picked messages, in order.
        places = list(range(len(indexes))) if delivery.picked else indexes
        # Use uncompressed sizes, since the compression ratio of a part is unknown.
        size_bytes = len(delivery.entry) - view.header.stored_bytes
        fitting = 0
        for place in places:
            size_bytes += len(view.payload(place))
            if size_bytes > max_bytes:
                break
            fitting += 1
        fitting = max(fitting, 1) if at_least_one else fitting
        if not fitting:
            return [], [delivered_position(delivery)]
        if fitting == view.count:
            return [delivery], []
        part = select(view, places[:fitting])
    except InvalidFrame, NotSupported:
        # Send an undecodable entry whole, so that the client sees the error.
        return ([delivery], []) if at_least_one else ([], [delivered_position(delivery)])
    prefix = bytes(prefix_view[: len(delivery.entry) - len(batch)])
    kept_mask = mask & ((2 << indexes[fitting - 1]) - 1)
    kept = delivery._replace(
        entry=prefix + part, skip=b"", picked=bitmap(kept_mask, mask.bit_length())
    )
    rest_mask = mask & ~kept_mask
    if not rest_mask:
        return [kept], []
    return [kept], [MessagePosition(delivery.ledger_id, delivery.entry_id, batch_mask=rest_mask)]
