"""Annotations are evaluated late, so a name that only type checkers know would fail here."""

import inspect
import pkgutil

import pytest

import magnetar.admin
from tests.client.public_names import MODULES, public_objects

ADMIN = {
    f"magnetar.admin.{module.name}" for module in pkgutil.iter_modules(magnetar.admin.__path__)
}
INTERNAL = {"magnetar.admin.bounds"}


@pytest.mark.parametrize("path", sorted({*MODULES, *ADMIN, "magnetar.worker"} - INTERNAL))
def test_the_signature_of_every_public_callable_can_be_inspected(path):
    failures = {}
    for name, value in public_objects(path):
        try:
            inspect.signature(value.fget if isinstance(value, property) else value)
        except (NameError, TypeError, AttributeError) as error:
            failures[name] = repr(error)
        except ValueError:  # Python has no signature for the constructor of a built-in base
            assert inspect.isclass(value)

    assert failures == {}
