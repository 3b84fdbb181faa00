"""What a subscription tells retention, while its acknowledgements and seeks are being stored."""

from broker.topic.state.progress import Progress
from metadata.gaps import NO_GAPS


def progress(*, durable=True):
    return Progress("s", 0, NO_GAPS, durable=durable, owner_epoch=1)


def store(one):
    write = one.take_acknowledged()
    assert one.written(write)
    return write.record


def test_an_acknowledgement_frees_its_message_only_once_it_is_stored():
    one = progress()
    one.acknowledge(0, 0b111)
    write = one.take_acknowledged()
    assert (one.cursor.floor, one.durable_floor) == (3, 0)

    one.acknowledge(3, 1)
    one.written(write)

    assert (one.durable_floor, one.has_unwritten) == (3, True)


def test_a_seek_back_keeps_its_messages_before_it_is_stored():
    one = progress()
    one.acknowledge(0, 0b111)
    store(one)

    one.seek(0)

    assert one.durable_floor == 0


def test_a_seek_forward_frees_messages_only_once_it_is_stored():
    one = progress()
    one.seek(5)
    assert one.durable_floor == 0

    one.seek_written(5)

    assert one.durable_floor == 5


def test_a_write_that_a_seek_has_overtaken_frees_nothing():
    one = progress()
    one.acknowledge(0, 0b111)
    write = one.take_acknowledged()
    one.seek(0)

    assert not one.written(write)
    assert one.durable_floor == 0


def test_the_records_restore_holes_and_a_seek():
    one, successor = progress(), progress()
    one.acknowledge(0, 0b1111)
    records = [store(one), *one.seek(1)]
    one.acknowledge(1, 0b1010)
    records.append(store(one))

    for record in records:
        successor.restore(record)

    assert (successor.cursor.floor, successor.cursor.mask(0, 6), successor.epoch) == (1, 0b10101, 1)


def test_a_subscription_that_is_not_durable_stores_nothing():
    one = progress(durable=False)
    one.acknowledge(0, 0b101)

    assert (one.has_unwritten, one.seek(0)) == (False, [])
