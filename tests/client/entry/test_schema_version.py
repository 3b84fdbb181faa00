from magnetar.entry import NO_SCHEMA_VERSION, Codec, EntryView, Flag, schema_version_of
from magnetar.runtime.clock import SystemClock
from magnetar.sending.batch import Batch, Options


def test_a_resent_batch_gets_the_version_of_the_new_connection():
    batch, clock = Batch(7, 0.0), SystemClock()
    batch.payloads, batch.options = [b"a" * 99, b"b"], [(1, Options(partition_key="k"))]

    for version in (3, 0, NO_SCHEMA_VERSION):
        encoded = batch.encode("p", Codec.LZ4, clock, schema_version=version)

        view = EntryView(encoded)
        assert schema_version_of(encoded) == view.schema_version(1) == version
        assert view.payloads() == [b"a" * 99, b"b"]
        assert (view.partition_key(1), view.sequence_id(1)) == ("k", 8)
        assert not view.header.flags & Flag.DERIVED
