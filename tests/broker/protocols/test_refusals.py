"""A handler sends the code of a refusal only if it is one of its own protocol."""

import pytest

from broker.api.refusal import Refusal
from broker.features.mqtt.reasons import ReasonCode, reason_of
from broker.protocols.amqp import errors as amqp
from broker.protocols.kafka import errors as kafka
from broker.protocols.rocketmq import errors as rocketmq
from magnetar.errors import MagnetarError

HANDLERS = {
    amqp.AmqpCode.NOT_ALLOWED: lambda error: amqp.described(error)[0],
    kafka.KafkaCode.INVALID_REQUEST: lambda error: kafka.code_of(error, kafka.WRITING),
    ReasonCode.PROTOCOL_ERROR: reason_of,
    rocketmq.RocketMqCode.ILLEGAL_TOPIC: lambda error: rocketmq.status_of(error).code,
}


@pytest.mark.parametrize("own", HANDLERS, ids=lambda code: code.name)
def test_another_protocols_refusal_gets_the_code_of_an_unknown_error(own):
    code_of = HANDLERS[own]
    unknown = code_of(MagnetarError("failed"))

    for code in HANDLERS:
        assert code_of(Refusal(code, "refused")) == (own if code is own else unknown)
