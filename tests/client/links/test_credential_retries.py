"""The error that an operation raises after waiting in vain for valid credentials."""

from random import Random

import pytest

from magnetar import AuthenticationToken
from magnetar.errors import OperationTimeout, Unauthorized
from magnetar.links.connection import Connections
from magnetar.links.connection_settings import ConnectionSettings
from magnetar.links.service_url import ServiceUrl

DEADLINE_S = 30.0


class SteppedClock:
    now_s = 0.0

    def monotonic_s(self):
        return self.now_s

    async def sleep(self, seconds):
        self.now_s += seconds


@pytest.mark.parametrize(("silent_from_s", "raised"), [(28, Unauthorized), (10, OperationTimeout)])
async def test_an_attempt_that_the_deadline_cut_short_does_not_hide_an_expired_token(
    silent_from_s, raised
):
    clock = SteppedClock()
    settings = ConnectionSettings(authentication=AuthenticationToken(lambda: "token"))
    connections = Connections(ServiceUrl.parse("magnetar://127.0.0.1"), settings, clock, Random(1))
    connections.retries.was_accepted = True

    async def attempt():
        if clock.now_s < silent_from_s:
            raise Unauthorized("the token has expired")
        clock.now_s = DEADLINE_S
        raise OperationTimeout("no response")

    with pytest.raises(raised):
        await connections.retries.with_valid_credentials(attempt, DEADLINE_S)
