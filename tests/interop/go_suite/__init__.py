"""Runs the tests of Pulsar's Go client against Magnetar, or against Pulsar for the baseline."""
