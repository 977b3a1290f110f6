"""
The values of ``code`` in the error responses of the HTTP API.

Programs depend on these strings, so a released code is never renamed or removed, and
keeps its statuses. Add a code only if a program would react to it differently from the
existing ones. ``docs/reference/errors.rst`` explains each code.
"""

from __future__ import annotations

from enum import Enum


class ErrorCode(Enum):
    """
    Why a request failed. The value is the string that clients see.

    :ivar statuses: the HTTP statuses that come with this code; the usual one is first.
    """

    _value_: str
    statuses: tuple[int, ...]

    def __new__(cls, value: str, *statuses: int) -> ErrorCode:
        code = object.__new__(cls)
        code._value_ = value
        code.statuses = statuses
        return code

    INVALID_REQUEST = "invalid_request", 400
    TLS_REQUIRED = "tls_required", 400
    NOT_AUTHENTICATED = "not_authenticated", 401
    NOT_ALLOWED = "not_allowed", 403
    ORIGIN_NOT_ALLOWED = "origin_not_allowed", 403
    KEY_NOT_FOUND = "key_not_found", 404
    MEMBER_NOT_FOUND = "member_not_found", 404
    METHOD_NOT_FOUND = "method_not_found", 404
    PATH_NOT_FOUND = "path_not_found", 404
    METHOD_NOT_ALLOWED = "method_not_allowed", 405
    MEMBERSHIP_CONFLICT = "membership_conflict", 409
    RESTORE_CONFLICT = "restore_conflict", 409
    HISTORY_CONFLICT = "history_conflict", 409
    CALL_FORGOTTEN = "call_forgotten", 409
    ATTEMPT_TOO_OLD = "attempt_too_old", 409
    QUOTA_EXCEEDED = "quota_exceeded", 409
    WRONG_CLUSTER = "wrong_cluster", 409
    COMPACTED = "compacted", 410
    UNKNOWN_INDEX = "unknown_index", 410
    PRECONDITION_FAILED = "precondition_failed", 412
    TOO_LARGE = "too_large", 413
    RESULT_TOO_LARGE = "result_too_large", 413
    UNSUPPORTED_MEDIA_TYPE = "unsupported_media_type", 415
    NOT_LEADER = "not_leader", 421, 307
    IDEMPOTENCY_KEY_REUSED = "idempotency_key_reused", 422
    APPLICATION_ERROR = "application_error", 422
    LOGIN_THROTTLED = "login_throttled", 429
    INTERNAL_ERROR = "internal_error", 500
    NO_LEADER = "no_leader", 503
    NOT_MEMBER = "not_member", 503
    STALE = "stale", 503
    STOPPING = "stopping", 503
    OVERLOADED = "overloaded", 503
    DISK_FULL = "disk_full", 503
    DISK_STALLED = "disk_stalled", 503
    MEMBER_UNAVAILABLE = "member_unavailable", 503
    MEMBER_OUTDATED = "member_outdated", 503, 409
    NOT_READY = "not_ready", 503
    LEADERSHIP_LOST = "leadership_lost", 504
    OUTCOME_UNKNOWN = "outcome_unknown", 504
