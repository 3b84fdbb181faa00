"""The clients of a run, the history of their operations, and the checkers of that history."""
