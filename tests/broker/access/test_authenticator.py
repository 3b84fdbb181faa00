"""The cache and the limits around providers."""

import asyncio

import pytest
from argon2 import PasswordHasher

from broker.access.authenticator import Authenticator
from broker.access.control import AccessControl
from broker.access.providers.users_file import UsersFileProvider
from broker.api.requests import Principal
from broker.settings import AuthenticationLimits
from magnetar.enums import AccessControlMode
from magnetar.errors import ConnectionFailed, Unauthorized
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
        ("a", 0, 1),
        ("a", 0, 1),
        ("a", 600, 2),
        ("b", 0, 3),
        ("c", 0, 4),
        ("b", 0, 4),
        ("a", 0, 5),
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


class Passwords:
    def __init__(self) -> None:
        self.right, self.calls, self.down = "right", 0, False

    def accepts(self, credentials: Credentials) -> bool:
        return True

    async def identify(self, credentials: Credentials) -> Identity:
        self.calls += 1
        if self.down:
            raise ConnectionFailed("down")
        if credentials.password != self.right:
            raise Unauthorized("wrong")
        return Identity(credentials.username)


class CountingClock(SkippingClock):
    slept_s = 0.0

    async def sleep(self, seconds: float) -> None:
        self.slept_s += seconds


async def admits(checks: Authenticator, password: str, name: str = "alice", peer: str = "") -> bool:
    try:
        return bool(await checks.identify(Credentials(username=name, password=password), peer))
    except Unauthorized:
        return False


async def test_refused_passwords_are_remembered_within_bounds() -> None:
    provider, clock = Passwords(), CountingClock()
    checks = Authenticator({"p": provider}, AuthenticationLimits(refused_s=600, cached=2), clock)
    for password, calls in (("a", 1), ("a", 1), ("b", 2), ("a", 2), ("c", 3), ("b", 4), ("a", 5)):
        assert not await admits(checks, password)
        assert provider.calls == calls

    provider.right = "a"
    assert not await admits(checks, "a")
    clock.skip(600)
    assert await admits(checks, "a")


async def test_one_more_connection_has_a_refused_password_checked_again() -> None:
    provider, clock = Passwords(), CountingClock()
    checks = Authenticator({"p": provider}, AuthenticationLimits(refused_s=600), clock)
    for peer in "aabcd":
        assert not await admits(checks, "outdated", peer=peer)
    assert provider.calls == 2

    assert not await admits(checks, "locked", peer="a")
    provider.right = "locked"
    assert await admits(checks, "locked", peer="b")
    clock.skip(60)  # it is no longer cached as accepted
    assert await admits(checks, "locked", peer="a")


async def test_guesses_are_slowed_down_and_lock_nobody_out() -> None:
    clock = CountingClock()
    checks = Authenticator({"p": Passwords()}, AuthenticationLimits(refused_s=600), clock)
    for guess in range(8):
        assert not await admits(checks, str(guess))
    assert clock.slept_s == 3

    assert await admits(checks, "right")
    assert not await admits(checks, "typo", "bob")
    assert clock.slept_s == 3


async def test_an_outage_is_not_remembered_as_a_refusal() -> None:
    provider = Passwords()
    checks = Authenticator({"p": provider}, AuthenticationLimits(), SkippingClock())
    provider.down = True
    with pytest.raises(ConnectionFailed):
        await admits(checks, "right")
    provider.down = False
    assert await admits(checks, "right")


async def test_a_change_of_the_users_file_counts_at_once(tmp_path) -> None:
    file, limits = tmp_path / "users", AuthenticationLimits(timeout_s=60, refused_s=600)
    cheap = PasswordHasher(time_cost=1, memory_cost=8, parallelism=1)
    file.write_text(f"alice:{cheap.hash('old')}\n")
    checks = Authenticator({"p": UsersFileProvider(str(file), limits)}, limits, SkippingClock())
    assert not await admits(checks, "new")

    file.write_text(f"# changed\nalice:{cheap.hash('new')}\n")
    assert await admits(checks, "new")
