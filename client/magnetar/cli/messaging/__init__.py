"""The commands that send and receive messages. Only messages and results go to stdout."""
