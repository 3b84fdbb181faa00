"""What `bench.overload` and `bench.scale_out` share: servers with limits, and a checked load."""
