"""Brokers remember the tokens that they sign and verify, but only while those are valid."""

import time
from types import SimpleNamespace
from unittest.mock import Mock

import jwt
import pytest

from broker.access.broker_tokens import BROKER_TOKEN_S, BrokerTokens
from broker.api.requests import Principal
from magnetar.errors import Unauthorized
from metadata.cluster import ClusterKeys

APP = Principal("peer", "app")


@pytest.fixture
def broker():
    made = SimpleNamespace(keys=ClusterKeys(b"k" * 32), now_ms=int(time.time() * 1000))
    made.tokens = BrokerTokens(made.keys, "b1", SimpleNamespace(wall_ms=lambda: made.now_ms))
    return made


def test_a_token_is_signed_and_verified_once_for_each_caller(broker, monkeypatch):
    monkeypatch.setattr(jwt, "encode", encode := Mock(wraps=jwt.encode))
    monkeypatch.setattr(jwt, "decode", decode := Mock(wraps=jwt.decode))
    callers = [APP, Principal("peer", "other"), Principal("peer", "app", groups=("g",))] * 3

    seen = [broker.tokens.principal("b1", broker.tokens.header(one)) for one in callers]

    assert [one.roles for one in seen] == [one.roles for one in callers]
    assert (encode.call_count, decode.call_count) == (3, 3)


def test_a_remembered_token_ends_with_its_key(broker):
    header = broker.tokens.header(APP)
    broker.tokens.principal("b1", header)

    broker.keys.accepted = (b"n" * 32,)

    with pytest.raises(Unauthorized, match="invalid broker token"):
        broker.tokens.principal("b1", header)
    assert broker.tokens.principal("b1", broker.tokens.header(APP)).role == "app"


def test_a_remembered_token_expires(broker, monkeypatch):
    header = broker.tokens.header(APP)
    broker.tokens.principal("b1", header)

    broker.now_ms += BROKER_TOKEN_S * 1000
    monkeypatch.setattr(jwt, "decode", Mock(side_effect=jwt.ExpiredSignatureError))

    with pytest.raises(Unauthorized, match="invalid broker token"):
        broker.tokens.principal("b1", header)
