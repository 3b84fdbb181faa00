"""The cache and the limits around providers."""

from __future__ import annotations

import asyncio

import pytest

from broker.access.authenticator import Authenticator
from broker.access.control import AccessControl
from broker.conversation import Principal
from broker.settings import AuthenticationLimits
from magnetar.enums import AccessControlMode
from magnetar.errors import ConnectionFailed
from magnetar.identity import Credentials, Identity
from tests.identity_provider import SkippingClock


class Gated:
    """Accepts tokens with its prefix, and answers while its gate is open."""

    def __init__(self, prefix: str = "", is_open: bool = False) -> None:
        self.prefix, self.gate, self.calls = prefix, asyncio.Event(), 0
        if is_open:
            self.gate.set()

    def accepts(self, credentials: Credentials) -> bool:
        return credentials.token.startswith(self.prefix)

    async def identify(self, credentials: Credentials) -> Identity:
        self.calls += 1
        await self.gate.wait()
        return Identity(credentials.token)


async def test_a_slow_provider_is_bounded_and_delays_no_other() -> None:
    slow, limits = Gated("slow"), AuthenticationLimits(pending=2, timeout_s=60)
    both = Authenticator({"slow": slow, "fast": Gated(is_open=True)}, limits, SkippingClock())
    waiting = [asyncio.create_task(both.identify(Credentials(f"slow{n % 2}"))) for n in range(9)]
    await asyncio.sleep(0)

    with pytest.raises(ConnectionFailed, match=r"2 checks .*authentication\.pending"):
        await both.identify(Credentials("slow2"))
    assert await both.identify(Credentials("fast")) == Identity("fast")
    waiting[0].cancel()
    slow.gate.set()
    assert {one.role for one in await asyncio.gather(*waiting[1:])} == {"slow0", "slow1"}
    assert slow.calls == 2


async def test_the_cache_is_bounded_in_time_and_size() -> None:
    provider, clock = Gated(is_open=True), SkippingClock()
    cached = Authenticator({"p": provider}, AuthenticationLimits(cache_s=600, cached=2), clock)
    for token, skipped_s, calls in (
        ("a", 0, 1), ("a", 0, 1), ("a", 600, 2), ("b", 0, 3), ("c", 0, 4), ("b", 0, 4), ("a", 0, 5),
    ):
        clock.skip(skipped_s)
        await cached.identify(Credentials(token))
        assert provider.calls == calls


async def test_a_silent_provider_admits_nobody_and_ends_no_stream() -> None:
    provider = Gated()
    silent = Authenticator({"p": provider}, AuthenticationLimits(timeout_s=0.01), SkippingClock())
    access = AccessControl(AccessControlMode.ENFORCE, (), silent)
    connected = Principal("peer", "a", groups=("staff",), credentials=Credentials("a"))

    with pytest.raises(ConnectionFailed, match=r"authentication\.timeout_s"):
        await silent.identify(Credentials("a"))
    assert not await access.has_changed(connected)
    provider.gate.set()
    assert await access.has_changed(connected)  # it is no longer in the group
