"""Runs a test on the simulator's event loop."""

from functools import wraps
from random import Random

from tests.sim.loop import SimLoop


def in_virtual_time(test):
    @wraps(test)
    def run(**arguments) -> None:
        loop = SimLoop(Random(1))
        loop.run_until_complete(loop.spawn(loop.world, test(**arguments)))
        assert not loop.errors

    return run
