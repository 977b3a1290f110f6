"""Variables that seem meant for a client, but have no effect, are reported."""

import pytest

from hraftd.common.environment import check_client_variables, is_on


def warnings(has_endpoints=False, **environment):
    return check_client_variables(environment, has_endpoints=has_endpoints)


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("HRAFTD_URL", "HRAFTD_ENDPOINTS"),
        ("HRAFTD_HOST", "HRAFTD_ENDPOINTS"),
        ("HRAFTD_PORT", "HRAFTD_ENDPOINTS"),
        ("HRAFT_ENDPOINTS", "HRAFTD_ENDPOINTS"),
        ("hraftd_endpoints", "HRAFTD_ENDPOINTS"),
        ("HRAFTD_PASSWORD", "HRAFTD_USER"),
        ("HRAFTD_CACERT", "HRAFTD_CA"),
        ("HRAFTD_SECURE_DIR", "HRAFTD_SECURE"),
    ],
)
def test_misnamed_variable_causes_a_warning_with_a_suggestion(name, meant):
    assert warnings(has_endpoints=True, **{name: "11001"}) == [
        f"the environment variable {name} is ignored; did you mean {meant}?"
    ]
    assert warnings(**{name: ""}) == []


def test_kubernetes_service_variables_cause_no_warning():
    assert not warnings(
        HRAFTD_PORT="tcp://10.0.0.1:11000",
        HRAFTD_PORT_11000_TCP_PORT="11000",
        HRAFTD_SERVICE_HOST="10.0.0.1",
    )


def test_misnamed_address_is_an_error_if_the_default_would_be_used_instead():
    with pytest.raises(ValueError, match="HRAFTD_URL; did you mean HRAFTD_ENDPOINTS"):
        warnings(HRAFTD_URL="a:1")
    assert warnings(HRAFTD_URL="a:1", HRAFTD_ENDPOINTS="b:2")
    assert warnings(HRAFTD_PASSWORD="secret")


def test_haddr_variable_causes_no_warning_if_endpoints_are_given():
    assert warnings(HRAFTD_HADDR="a:1")
    assert not warnings(HRAFTD_HADDR="a:1", HRAFTD_ENDPOINT="b:2")
    assert not warnings(has_endpoints=True, HRAFTD_HADDR="a:1")


def test_singular_and_plural_endpoints_variables_must_agree():
    both = {"HRAFTD_ENDPOINT": "a:1", "HRAFTD_ENDPOINTS": "b:2"}
    with pytest.raises(ValueError, match="differ; unset one"):
        warnings(**both)
    assert not warnings(has_endpoints=True, **both)
    assert not warnings(HRAFTD_TEST_STORE="c:3", **both)
    assert not warnings(HRAFTD_ENDPOINT="a:1", HRAFTD_ENDPOINTS='"a:1"')


def test_switch_is_on_or_off_or_has_its_default():
    def setting(value, default):
        return is_on({"HRAFTD_TLS": value}, "HRAFTD_TLS", default=default)

    for default in False, True:
        settings = [setting(it, default) for it in ("On", "0", "")]
        assert settings == [True, False, default]
    with pytest.raises(ValueError, match="HRAFTD_TLS must be on or off"):
        setting("maybe", default=True)
