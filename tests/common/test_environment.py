"""Variables that seem meant for a client, but have no effect, cause a warning."""

import pytest

from hraftd.common.environment import client_warnings, endpoints_variable


def warnings(has_endpoints=False, **environment):
    return list(client_warnings(environment, has_endpoints=has_endpoints))


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("HRAFTD_URL", "HRAFTD_ENDPOINTS"),
        ("HRAFTD_HOST", "HRAFTD_ENDPOINTS"),
        ("HRAFTD_PORT", "HRAFTD_ENDPOINTS"),
        ("HRAFTD_HADDR", "HRAFTD_ENDPOINTS"),
        ("HRAFT_ENDPOINTS", "HRAFTD_ENDPOINTS"),
        ("hraftd_endpoints", "HRAFTD_ENDPOINTS"),
        ("HRAFTD_PASSWORD", "HRAFTD_USER"),
        ("HRAFTD_CACERT", "HRAFTD_CA"),
        ("HRAFTD_SECURE_DIR", "HRAFTD_SECURE"),
    ],
)
def test_misnamed_variable_causes_a_warning_with_a_suggestion(name, meant):
    assert warnings(**{name: "11001"}) == [
        f"the environment variable {name} is ignored; did you mean {meant}?"
    ]
    assert warnings(**{name: ""}) == []


def test_kubernetes_service_variables_cause_no_warning():
    assert not warnings(
        HRAFTD_PORT="tcp://10.0.0.1:11000",
        HRAFTD_PORT_11000_TCP_PORT="11000",
        HRAFTD_SERVICE_HOST="10.0.0.1",
    )


def test_haddr_variable_causes_no_warning_if_endpoints_are_given():
    assert not warnings(HRAFTD_HADDR="a:1", HRAFTD_ENDPOINT="b:2")
    assert not warnings(has_endpoints=True, HRAFTD_HADDR="a:1")


def test_plural_endpoints_variable_takes_precedence_over_the_singular_one():
    both = {"HRAFTD_ENDPOINT": "a:1", "HRAFTD_ENDPOINTS": "b:2"}
    assert endpoints_variable(both) == "HRAFTD_ENDPOINTS"
    [warning] = warnings(**both)
    assert warning.startswith("the environment variable HRAFTD_ENDPOINT is ignored")
    assert not warnings(HRAFTD_ENDPOINT="a:1", HRAFTD_ENDPOINTS="a:1")
