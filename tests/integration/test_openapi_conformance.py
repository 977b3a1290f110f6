"""
Checks a running node against the OpenAPI document, using schemathesis.

Both valid and invalid requests are generated from the document. The status, headers,
Content-Type and JSON of each response must match the document. The requests depend on
the document alone, so a route is tested as soon as it is documented.
"""

import json
import time
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import HealthCheck, Phase, given, seed, settings

from hraftd.node.web.openapi.document import DESCRIPTION
from tests.tools.nodes import ProcessCluster
from tests.tools.ports import free_port
from tests.tools.processes import until
from tests.tools.seeds import SEED

# Not importorskip, as trial imports this module too.
if IS_INSTALLED := bool(find_spec("schemathesis")):
    # These are slow to import, so they are not loaded as pytest plugins.
    import requests
    import schemathesis
    from schemathesis.checks import load_all_checks
    from schemathesis.specs.openapi import checks

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from tests.tools.nodes import NodeProcess

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(not IS_INSTALLED, reason="pip install '.[dev]'"),
]

#: The number of requests of each kind, which drops to EXAMPLES_LATER after SECONDS, so
#: that a busy machine does not spend minutes on this.
EXAMPLES = 8
SECONDS = 10.0
EXAMPLES_LATER = 2

#: Routes whose responses are endless streams, or wait for an earlier request's lock.
ENDLESS = {"/events", "/watch", "/v3/watch", "/v3/election/observe"}
ENDLESS |= {"/v3/lock/lock", "/v3/election/campaign"}

#: Errors of an election, for which etcd itself uses the status 500.
ELECTION_ERRORS = {"election: no leader", '"leader" field must be provided'}

#: Generated data is never a valid backup or etcd request.
NOT_MADE_UP = ("/restore", "/v3/")


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sequence[NodeProcess]]:
    """Run a leader, and a non-voting node that can never become the leader."""
    processes = ProcessCluster(tmp_path_factory.mktemp("description"))
    try:
        leader = processes.start("node0", options=["--inmem"])
        until(leader.leads, "it leads")
        options = ["--inmem", "--nonvoter"]
        copy = processes.start("node1", join=[leader.http], options=options)
        until(lambda: copy.status()["role"] == "nonvoter", "the other is a member")
        yield leader, copy
    finally:
        processes.end()


@pytest.fixture(scope="module")
def began(pair: Sequence[NodeProcess]) -> float:
    """Return the time of the first request."""
    return time.monotonic()


def enough(began: float) -> int:
    """Return how many requests may still be made of each kind."""
    return EXAMPLES if time.monotonic() < began + SECONDS else EXAMPLES_LATER


def asked() -> Iterator[Any]:
    """Yield each non-streaming operation, for valid and for invalid requests."""
    load_all_checks()
    modes = schemathesis.GenerationMode
    for found in schemathesis.openapi.from_dict(DESCRIPTION).get_all_operations():
        operation = found.ok()
        path = DESCRIPTION["paths"][operation.path]
        described = {*path, *path[operation.method]}
        for mode in modes.POSITIVE, modes.NEGATIVE:
            # A request without parameters or a body cannot be invalid, and the only
            # parameter of /status takes any text.
            has_input = described & {"parameters", "requestBody"}
            may_be_wrong = has_input and operation.path != "/status"
            name = f"{operation.method.upper()} {operation.path} {mode.value}"
            if operation.path not in ENDLESS and (mode.is_positive or may_be_wrong):
                yield pytest.param(operation, mode, id=name)


@pytest.mark.parametrize(("operation", "mode"), list(asked()) if IS_INSTALLED else [])
def test_responses_match_the_openapi_document(
    operation: Any,
    mode: Any,
    pair: Sequence[NodeProcess],
    began: float,
    request: pytest.FixtureRequest,
) -> None:
    """
    For valid and invalid requests, on the leader and on another node, the response
    matches the document and is never an internal error.
    """
    nobody = f"127.0.0.1:{free_port()}"
    codes: set[int] = set()
    conformance = [
        checks.status_code_conformance,
        checks.content_type_conformance,
        checks.response_headers_conformance,
        checks.response_schema_conformance,
    ]
    examples = request.config.getoption("--api-examples") or enough(began)

    @seed(SEED)
    @settings(
        max_examples=examples,
        database=None,
        deadline=None,
        phases=[Phase.explicit, Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(case=operation.as_strategy(generation_mode=mode))
    def ask(case: Any) -> None:
        if operation.path == "/join" and isinstance(case.body, dict):
            # Resolving arbitrary host names would be slow and impolite.
            case.body |= {"addr": nobody} if "addr" in case.body else {}
        for node in pair:
            response = case.call(
                base_url=f"http://{node.http}", session=session, timeout=15
            )
            codes.add(response.status_code)
            if response.status_code == 500:
                assert response.json()["error"] in ELECTION_ERRORS
            case.validate_response(response, checks=conformance)

    with requests.Session() as session:
        ask()
    # A couple of random requests may all break a rule that no schema can express.
    is_thorough = examples >= EXAMPLES
    if is_thorough and mode.is_positive and not operation.path.startswith(NOT_MADE_UP):
        assert codes - {400}, "every valid request got a 400"


def test_openapi_document_is_served_unchanged(pair: Sequence[NodeProcess]) -> None:
    for node in pair:
        response = requests.get(f"http://{node.http}/openapi.json", timeout=15)
        assert response.headers["Content-Type"] == "application/json"
        assert response.json() == json.loads(json.dumps(DESCRIPTION))


def test_watch_stream_matches_the_openapi_document(pair: Sequence[NodeProcess]) -> None:
    content = DESCRIPTION["paths"]["/watch"]["get"]["responses"]["200"]["content"]
    for node in pair:
        with requests.get(
            f"http://{node.http}/watch", stream=True, timeout=15
        ) as response:
            assert response.status_code == 200
            assert response.headers["Content-Type"] in content
