"""
The OpenAPI document is valid, complete, and agrees with the routes.

``tests/integration/test_openapi_conformance.py`` compares it with the responses of a
node.
"""

import json
import re
from typing import TYPE_CHECKING, Any

import pytest
from jsonschema import Draft202012Validator
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraftd.node.web.monitoring.http_metrics import route_template
from hraftd.node.web.monitoring.probe_paths import PROBE_PATHS
from hraftd.node.web.openapi.document import DESCRIPTION
from hraftd.node.web.openapi.schemas import SCHEMAS
from hraftd.node.web.root import APIS
from tests.web import Browser, OneNode

if TYPE_CHECKING:
    from collections.abc import Iterator

#: The keys of a path item that are not methods.
BESIDES = {"parameters"}

PARAMETERS = DESCRIPTION["components"]["parameters"]

#: Valid bodies for the routes that parse the body before the query.
BODIES = {"/key": b'{"a": "1"}', "/txn": b'{"then": [{"get": "a"}]}'}


def routes() -> set[tuple[str, str]]:
    """Return the method and path of each route. HEAD is implied by GET."""
    return {
        (method, route_template(rule.rule))
        for api in APIS
        for rule in api.app.url_map.iter_rules()
        for method in (rule.methods or set()) - {"HEAD"}
    }


def operations() -> Iterator[tuple[str, str, dict[str, Any]]]:
    for path, described in DESCRIPTION["paths"].items():
        for method in described.keys() - BESIDES:
            yield method.upper(), path, described[method]


def references(value: object) -> Iterator[str]:
    match value:
        case {"$ref": str(target)}:
            yield target
        case dict():
            for one in value.values():
                yield from references(one)
        case list():
            for one in value:
                yield from references(one)


def test_every_route_is_in_the_openapi_document() -> None:
    """The document lists every route with its methods, and nothing else."""
    site = OneNode(Clock()).site
    for_etcd = {("POST", f"/v3/{name}") for name in site.root.etcd.methods}
    described = {(method, path) for method, path, _ in operations()}
    for_etcd |= {("GET", path) for path in ("/version", "/health", *PROBE_PATHS)}
    assert described == routes() | for_etcd


def validate(document: object) -> None:
    validator = pytest.importorskip(
        "openapi_spec_validator", reason="pip install '.[dev]'"
    )
    validator.validate(document)


@pytest.mark.medium
def test_document_is_valid_openapi() -> None:
    validate(json.loads(json.dumps(DESCRIPTION)))


@pytest.mark.medium
def test_validator_rejects_an_invalid_document() -> None:
    broken = json.loads(json.dumps(DESCRIPTION))
    del broken["info"]["title"]
    with pytest.raises(Exception, match="title"):
        validate(broken)


def test_every_openapi_component_is_referenced() -> None:
    used = set(references(DESCRIPTION))
    for kind, components in DESCRIPTION["components"].items():
        # Security schemes are referred to by name, not with ``$ref``.
        for name in components if kind != "securitySchemes" else ():
            assert f"#/components/{kind}/{name}" in used, name


def test_operation_ids_are_unique() -> None:
    """Generated clients have a function for each operation."""
    names = [operation["operationId"] for _, _, operation in operations()]
    assert len(names) == len(set(names))
    assert all(operation["summary"] for _, _, operation in operations())


def test_every_path_parameter_is_documented() -> None:
    for path, described in DESCRIPTION["paths"].items():
        named = [one["$ref"] for one in described.get("parameters", [])]
        assert [name.rpartition("/")[2] for name in named] == re.findall(
            r"\{(\w+)\}", path
        )


class ServedTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.browser = Browser(OneNode(self.clock).site, self.clock)

    def ask(self, method: str, path: str, body: bytes | None = None) -> Any:
        pending = self.browser.start(method, path, body)
        self.browser.network.settle(0.025, 0.025, 1.0)
        return self.successResultOf(pending)

    def test_document_is_served_at_openapi_json(self) -> None:
        answer = self.ask("GET", "/openapi.json")
        assert answer.code == 200
        assert answer.headers["Content-Type"] == "application/json"
        assert answer.json == json.loads(json.dumps(DESCRIPTION))

    @pytest.mark.medium
    def test_undocumented_methods_and_parameters_are_refused(self) -> None:
        """
        An undocumented method gets a 405 that lists the allowed methods. An
        undocumented parameter gets a 400, even if other routes accept it.
        """
        for path, described in DESCRIPTION["paths"].items():
            if path.startswith("/v3/") or path in (
                "/version",
                "/health",
                *{*PROBE_PATHS} - {"/readyz"},
            ):
                # These routes respond the way etcd does.
                continue
            allowed = {method.upper() for method in described.keys() - BESIDES}
            allowed |= {"HEAD"} if "GET" in allowed else set()
            target = re.sub(r"\{\w+\}", "page.js", path)
            for method in (
                *("GET", "HEAD", "POST", "PUT", "DELETE", "PATCH"),
                *("OPTIONS", "TRACE", "BREW"),
            ):
                if method not in allowed:
                    answer = self.ask(method, f"{target}?weather")
                    assert answer.code == 405, (method, path)
                    assert answer.headers["Allow"] == ", ".join(sorted(allowed))
                elif path != "/":
                    self.refuses_parameters(method, path, target)

    def refuses_parameters(self, method: str, path: str, target: str) -> None:
        described = DESCRIPTION["paths"][path]
        operation = described["get" if method == "HEAD" else method.lower()]
        taken = {
            PARAMETERS[one["$ref"].rpartition("/")[2]]["name"]
            for one in operation.get("parameters", [])
        }
        known = {one["name"] for one in PARAMETERS.values() if one["in"] == "query"}
        for name in {"weather", *known} - taken:
            answer = self.ask(method, f"{target}?{name}", BODIES.get(path))
            assert answer.code == 400, (method, path, name)
            assert method == "HEAD" or f"'{name}'" in answer.json["error"]

    def test_responses_have_no_undocumented_fields(self) -> None:
        """
        The document describes every field of a successful response.

        It allows extra fields for later versions, but lists all the current ones.
        """
        for method, path, body, schema in (
            ("POST", "/key", b'{"a": "1", "b": "2"}', "Written"),
            ("PUT", "/key/a", b"2", "Written"),
            ("GET", "/key/a", None, "Value"),
            ("GET", "/key", None, "Page"),
            ("DELETE", "/key/b", None, "Deleted"),
            (
                *("POST", "/txn"),
                b'{"then": [{"set": "c", "value": ""}, {"delete": "a"}, {"get": "x"}]}',
                "Ran",
            ),
            ("GET", "/status", None, "Status"),
            ("GET", "/nodes", None, "Nodes"),
            ("GET", "/leader", None, "Led"),
            ("POST", "/leader", b'{"id": "node0"}', "Led"),
            ("POST", "/snapshot", None, "Snapshot"),
            ("GET", "/healthz", None, "Alive"),
            ("GET", "/readyz", None, "Ready"),
            ("GET", "/key/nobody", None, "Error"),
        ):
            answer = self.ask(method, path, body)
            closed = _closed({"$ref": f"#/components/schemas/{schema}"})
            Draft202012Validator(closed).validate(answer.json)

    def test_schema_check_detects_an_undocumented_field(self) -> None:
        closed = _closed({"$ref": "#/components/schemas/Status"})
        status = self.ask("GET", "/status").json
        assert Draft202012Validator(closed).is_valid(status)
        assert not Draft202012Validator(closed).is_valid({**status, "weather": "fine"})


def _closed(schema: dict[str, Any]) -> dict[str, Any]:
    """Return a copy of a schema whose objects allow no additional fields."""

    def close(value: Any) -> Any:
        match value:
            case dict():
                closed = {name: close(one) for name, one in value.items()}
                if "properties" in value and value.get("type") == "object":
                    closed.setdefault("additionalProperties", False)
                return closed
            case list():
                return [close(one) for one in value]
            case _:
                return value

    return {**schema, "components": {"schemas": close(SCHEMAS)}}
