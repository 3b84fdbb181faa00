"""An open producer core whose clock stands still."""

from magnetar.sending.producer_core import ProducerCore, ProducerLimits


class StoppedClock:
    """A clock that is moved by hand."""

    def __init__(self) -> None:
        self.now_s = 0.0

    def monotonic_s(self) -> float:
        return self.now_s

    def wall_ms(self) -> int:
        return 1

    async def sleep(self, seconds: float) -> None:
        raise AssertionError("the core never sleeps")


def opened(limits: ProducerLimits | None = None, last: int = -1, **options: object) -> ProducerCore:
    core = ProducerCore(StoppedClock(), limits, **options)  # type: ignore[arg-type]
    core.opened("p", 1, last, 1000)
    return core
