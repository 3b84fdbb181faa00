"""Reads what people type or save. A value with an uncertain meaning is refused, never guessed."""
