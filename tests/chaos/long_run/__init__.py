"""The parts of the long run and of the upgrades under load: clients, faults and checks."""
