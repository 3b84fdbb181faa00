"""Refusals with the codes of Confluent's API. The first three digits are the HTTP status."""

from enum import IntEnum

from magnetar.errors import InvalidArgument, ResourceNotFound


class RegistryCode(IntEnum):
    """The `error_code` of a response in Confluent's API."""

    BAD_REQUEST = 400
    NOT_FOUND = 404
    METHOD_NOT_ALLOWED = 405
    INCOMPATIBLE_SCHEMA = 409
    UNSUPPORTED_MEDIA_TYPE = 415
    UNAUTHORIZED = 40101
    FORBIDDEN = 40301
    SUBJECT_NOT_FOUND = 40401
    VERSION_NOT_FOUND = 40402
    SCHEMA_NOT_FOUND = 40403
    SUBJECT_SOFT_DELETED = 40404
    SUBJECT_NOT_SOFT_DELETED = 40405
    VERSION_SOFT_DELETED = 40406
    VERSION_NOT_SOFT_DELETED = 40407
    NO_SUBJECT_COMPATIBILITY = 40408
    NO_SUBJECT_MODE = 40409
    INVALID_SCHEMA = 42201
    INVALID_VERSION = 42202
    INVALID_COMPATIBILITY = 42203
    INVALID_MODE = 42204
    NOT_PERMITTED = 42205
    REFERENCE_EXISTS = 42206
    INVALID_SUBJECT = 42208
    STORE_ERROR = 50001
    TIMEOUT = 50002


class Refused(InvalidArgument):
    """An invalid or forbidden request, with Confluent's error code."""

    def __init__(self, error_code: RegistryCode, message: str) -> None:
        super().__init__(message)
        self.error_code = error_code


class Missing(ResourceNotFound):
    """A subject, version, schema or setting that does not exist, with Confluent's error code."""

    def __init__(self, error_code: RegistryCode, message: str) -> None:
        super().__init__(message)
        self.error_code = error_code
