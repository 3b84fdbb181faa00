"""The parts of `bench.scale_out`: servers with limits, and a checked load."""
