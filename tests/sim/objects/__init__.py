"""The simulated object store, its faults, and the checks of offloading (O1 to O6)."""
