"""The Klein applications that hold the routes of the API and report errors as JSON."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from klein import Klein
from werkzeug.exceptions import MethodNotAllowed, NotFound

from hraftd.node.web.responses import PendingResponse, failed, refuse
from hraftd.server.requests.error_codes import ErrorCode

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.python.failure import Failure


class _Decorator(Protocol):
    def __call__[Handler](self, handler: Handler, /) -> Handler: ...


class App(Klein):
    """A Klein application whose routes may also return a :class:`.PendingResponse`."""

    route: Callable[..., _Decorator]

    def execute_endpoint(
        self, endpoint: str, request: Any, *args: Any, **kwargs: Any
    ) -> Any:
        body: object = super().execute_endpoint(endpoint, request, *args, **kwargs)
        return body.as_deferred(request) if isinstance(body, PendingResponse) else body


def new_app() -> App:
    """Return a Klein application that has no routes yet and reports errors as JSON."""
    app = App()

    @app.handle_errors(NotFound)
    def not_found(self: object, request: Any, failure: Failure) -> bytes:
        return refuse(request, ErrorCode.PATH_NOT_FOUND, "no route matches this path")

    @app.handle_errors(MethodNotAllowed)
    def not_allowed(self: object, request: Any, failure: Failure) -> bytes:
        error = failure.value
        assert isinstance(error, MethodNotAllowed)
        methods = sorted(error.valid_methods or ())
        allowed = ", ".join(methods)
        request.setHeader(b"Allow", allowed.encode("ascii"))
        method = request.method.decode("ascii")
        return refuse(
            request,
            ErrorCode.METHOD_NOT_ALLOWED,
            f"{method} is not allowed here; use {' or '.join(methods)}",
        )

    @app.handle_errors(Exception)
    def other(self: object, request: Any, failure: Failure) -> bytes:
        return failed(request, failure)

    return app
