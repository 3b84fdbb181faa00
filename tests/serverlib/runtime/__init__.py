"""Tests of the real sockets, disks and object stores."""
