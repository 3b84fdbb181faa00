"""Checks that this tree supports the interfaces and the stored data of every release."""
