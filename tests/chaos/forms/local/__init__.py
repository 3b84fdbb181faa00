"""Clusters of child processes of the runner."""
