from tests.broker.service.restoring.support import site

__all__ = ["site"]
