"""An `Output` takes the delivery options of `send`."""

from datetime import UTC, datetime, timedelta

import pytest

from magnetar import App, Output
from magnetar.errors import InvalidArgument
from magnetar.worker.outputs import Outputs
from tests.client.one_message import send_one
from tests.client.worker.jobs import drain

pytestmark = pytest.mark.extended

DUE = datetime(2999, 1, 1, tzinfo=UTC)


def test_results_are_delayed_and_keep_their_options(url, client, topic):
    app, output = App(), f"{topic}-out"

    @app.function(topic, "s", output=output)
    def remind(text: str):
        yield Output(text, deliver_at=DUE)
        yield Output(text, deliver_after=timedelta(days=10))
        yield Output(text, time_to_live=3600, priority=3)

    send_one(client, topic, b"call")
    drain(app, url, (topic, "s"))

    stats = client.admin.topics.stats(output)
    assert (stats.messages, stats.scheduled_messages) == (1, 2)
    with client.create_reader(output) as reader:
        message = reader.read_next(30_000)
    assert round((stats.next_due_ms - message.publish_timestamp) / 86_400_000) == 10
    assert message.priority == 3
    assert message.entry.view.expires_after_ms(message.index) == 3_600_000


def test_a_named_result_replaces_the_waiting_one(url, client, topic):
    app, output = App(), f"{topic}-out"

    @app.function(topic, "s", output=output)
    def remind(text: str):
        return Output(text, deliver_at=DUE, schedule_key="order-17")

    send_one(client, topic, b"first")
    send_one(client, topic, b"the second")
    drain(app, url, (topic, "s"))

    (waiting,) = client.admin.schedule.list(output).messages
    assert (waiting.schedule_key, waiting.data_bytes) == ("order-17", len("the second"))


@pytest.mark.parametrize(
    ("outputs", "problem"),
    [
        (Outputs("persistent://a/b/c", None, transaction_timeout_s=60), "exactly_once"),
        (Outputs("non-persistent://a/b/c", None), "use a persistent topic"),
    ],
)
def test_an_impossible_delay_fails_the_function(outputs, problem):
    with pytest.raises(InvalidArgument, match=problem):
        outputs.collect(Output("x", deliver_after=1))
