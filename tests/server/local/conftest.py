from tests.server.local.home import home

__all__ = ["home"]
