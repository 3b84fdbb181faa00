"""Seeds for randomized tests."""

import pytest

QUICK_SEEDS = 6


def seeds(count):
    """Return `count` seeds as parameters. `make test` runs the first few, and CI runs all."""
    return [
        pytest.param(seed, marks=() if seed < QUICK_SEEDS else pytest.mark.extended)
        for seed in range(count)
    ]
