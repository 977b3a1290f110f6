"""``hraftd-etcd`` honours, ignores or refuses each of etcd's flags."""

import json
import re
import shlex
import shutil
import ssl
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from attrs import evolve
from twisted.logger import capturedLogs, formatEvent

from hraftd.cli.etcd import command, flags, tuning
from hraftd.cli.etcd.flags import FlagError
from hraftd.cli.etcd.sources import complete, parse_command_line
from hraftd.cli.etcd.translation import EtcdOptions
from hraftd.cli.etcd.tuning import log_targets_of
from hraftd.common.etcd_version import DEFAULT_ETCD_VERSION
from hraftd.node.logs.log_lines import as_json, as_text
from hraftd.node.resources.memory import MemoryLimit
from hraftd.node.resources.quota_limit import default_quota
from hraftd.node.secure_setup import weaknesses
from tests.cli.etcd_options import (
    ECDSA_SUITE,
    PEER_TLS,
    RSA_SUITE,
    TLS,
    options_for,
    settings_for,
    warnings_for,
)
from tests.integration.programs import needs
from tests.project.pages import text_of
from tests.tools.spelling import native_options_in

if TYPE_CHECKING:
    from hraftd.node.settings import Settings

_LINES = Path(__file__).with_name("etcd_flags.txt").read_text().splitlines()[1:]
DEFAULTS = {line.partition("=")[0]: line.partition("=")[2] for line in _LINES}

#: The flags of etcd 3.6's discovery, with values that leave it off.
DISCOVERY = {
    "discovery-endpoints": "",
    "discovery-token": "",
    "discovery-dial-timeout": "2s",
    "discovery-request-timeout": "5s",
    "discovery-keepalive-time": "2s",
    "discovery-keepalive-timeout": "6s",
    "discovery-insecure-transport": "true",
    "discovery-insecure-skip-tls-verify": "false",
    "discovery-cert": "",
    "discovery-key": "",
    "discovery-cacert": "",
    "discovery-user": "",
    "discovery-password": "",
}

#: The flags that the help of etcd 3.5 omits, those of 3.6, and one of hraftd's.
OTHERS = [
    *DISCOVERY,
    "config-file",
    "etcd-version",
    "experimental-max-learners",
    "experimental-snapshot-catchup-entries",
    "experimental-warning-unary-request-duration",
    "feature-gates",
    "log-format",
    "log-output",
]

TRIO = "--name a --initial-cluster a=http://a:1,b=http://b:1,c=http://c:1"


@pytest.fixture(autouse=True)
def _empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def variable_for(name: str) -> str:
    return "ETCD_" + name.upper().replace("-", "_")


def test_each_flag_of_etcd_is_in_exactly_one_table_and_in_the_manual() -> None:
    listed = [*flags.HONOURED, *flags.IGNORED, *flags.UNSUPPORTED, *flags.RESTRICTED]
    assert sorted(listed) == sorted([*DEFAULTS, *OTHERS])
    page = re.split(r"\n\w+ flags\n-+\n", text_of("docs/reference/etcd-command.rst"))
    # The manual leaves the ignored and unsupported flags to --help.
    tables = flags.HONOURED, (), flags.RESTRICTED
    for section, names in zip(page[1:], tables, strict=True):
        assert set(names) <= set(re.findall(r"``--([\w-]+)", section))


@needs("etcd", "etcd")
def test_each_flag_in_the_help_of_the_installed_etcd_is_known() -> None:
    shown = subprocess.run(
        ["etcd", "--help"], capture_output=True, text=True, check=False
    )
    text = shown.stdout + shown.stderr
    if "--discovery-endpoints" in text:
        pytest.skip("only the usual flags of etcd 3.6 are known")
    names = set(re.findall(r"^ +--([\w-]+)", text, re.MULTILINE))
    assert "data-dir" in names
    assert names <= flags.ALL


def test_discovery_that_is_off_is_accepted_from_every_source() -> None:
    line = " ".join(f"--{name}={value}" for name, value in DISCOVERY.items())
    assert warnings_for(line)[1] == warnings_for("")[1]
    settings_for(**{variable_for(name): value for name, value in DISCOVERY.items()})
    Path("f").write_text("discovery-config: {token: '', endpoints: [], secure: {}}")
    settings_for("--config-file f")
    with pytest.raises(FlagError, match="--discovery-token is not supported"):
        settings_for(f"{line} --discovery-token=x")


def test_repeated_cors_adds_to_the_list() -> None:
    settings = settings_for("--cors=http://a,http://b --cors http://c")
    assert settings.allowed_origins == ("http://a", "http://b", "http://c")


def test_default_of_etcd_never_stops_the_start() -> None:
    for name in (*flags.UNSUPPORTED, *flags.RESTRICTED, "cors", "tls-min-version"):
        # A lifetime of tokens is refused even if it is etcd's default.
        if name != "auth-token-ttl" and (default := DEFAULTS.get(name)):
            settings_for(f"--{name}={default.replace('math.MaxUint32', '4294967295')}")


@pytest.mark.parametrize(
    "flag",
    [
        "auth-token-ttl=2",
        "auth-token-ttl=300",
        "auth-token=jwt,ttl=10m",
        "bcrypt-cost=17",
        "enable-grpc-gateway=false",
        "experimental-max-learners=1",
        "max-concurrent-streams=100",
    ],
)
def test_restriction_that_is_not_enforced_is_refused_from_every_source(flag):
    name, _, value = flag.partition("=")
    Path("f").write_text(f"{name}: {value}")
    sources = (
        (f"--{flag}", {}),
        ("--config-file f", {}),
        ("", {variable_for(name): value}),
    )
    for line, variables in sources:
        with pytest.raises(FlagError, match=f"--{name} "):
            settings_for(line, **variables)


def test_highest_usable_bcrypt_cost_is_honoured():
    assert settings_for("--bcrypt-cost=16").limits.min_bcrypt_cost == 16


def test_log_output_of_etcd_3_4_is_a_real_setting():
    Path("f").write_text("log-output: [stdout]\nlog-outputs: [default]")
    for given in (
        complete({"config-file": "f"}, {}),
        complete({}, {"ETCD_LOG_OUTPUT": "stdout"}),
        parse_command_line(["--log-output=stdout"]),
    ):
        assert log_targets_of(given) == ["stdout"]


@pytest.mark.parametrize(
    ("more", "warns"),
    [("ca", True), ("ca --peer-cert-allowed-cn a", False), ("other", False)],
)
def test_authority_that_clients_share_with_peers_causes_a_warning(more, warns):
    line = f"{TLS} {PEER_TLS} --trusted-ca-file ca --peer-trusted-ca-file {more}"
    assert ("share an authority" in warnings_for(line)[1]) == warns


@pytest.mark.parametrize("line", [f"{TLS} --trusted-ca-file ca", PEER_TLS])
def test_addresses_are_verified_only_for_peers_that_have_an_authority(line):
    settings, warning = warnings_for(line)
    files = settings.etcd.client_files or settings.etcd.peer_files
    assert (files.verifies_addresses, warning) == (False, "")


def test_flags_with_a_boolean_default_take_no_separate_value() -> None:
    for name, default in DEFAULTS.items():
        if default:
            assert (name in flags.BOOLEAN) == (default in ("true", "false")), name


def test_no_flag_about_security_is_ignored() -> None:
    assert not any(map(flags.is_about_security, flags.IGNORED))


@pytest.mark.medium
def test_each_flag_has_an_effect_or_is_named_in_the_log_or_an_error() -> None:
    def outcome(line: str, **variables: str) -> tuple[object, str]:
        with capturedLogs() as events:
            try:
                options = options_for(line, **variables)
            except FlagError as error:
                return None, str(error)
        text = "\n".join(map(formatEvent, events))
        return (options.settings, options.log_level), text

    usual, _ = outcome("")
    ignored = "self-signed-cert-validity", *flags.IGNORED, *flags.UNSUPPORTED
    # The command itself opens the log, and the other flag needs TLS to have an effect.
    apart = {"log-outputs", "experimental-peer-skip-client-san-verification"}
    for name in DEFAULTS.keys() - apart:
        value = "777777"
        if name in flags.BOOLEAN:
            limited = flags.UNSUPPORTED | flags.RESTRICTED
            value = str(limited.get(name, [""])[0] != "true")
        for result, text in (
            outcome(f"--{name}={value}"),
            outcome("", **{variable_for(name): value}),
        ):
            if name in ignored:
                assert (result, f"--{name} is ignored" in text) == (usual, True)
            elif name in flags.RESTRICTED or result is None:
                assert (result, f"--{name}" in text) == (None, True)
            else:
                assert result != usual, name


def test_http_and_https_need_different_ports() -> None:
    with pytest.raises(FlagError, match="both http and https at localhost:2;"):
        settings_for("--listen-client-urls=http://127.0.0.1:2,https://localhost:2")
    for urls in "http://a:2,https://a:3", "http://a:0,https://a:0":
        settings_for(f"--auto-tls --listen-client-urls={urls}")


@pytest.mark.parametrize("flag", ["--cert-file=c", "--key-file=k"])
def test_auto_tls_does_not_replace_half_of_a_given_pair(flag: str) -> None:
    line = "--auto-tls --listen-client-urls=https://a:2"
    assert "ignored" not in warnings_for(line)[1]
    assert warnings_for(TLS)[1] == ""
    with capturedLogs() as events, pytest.raises(FlagError, match="and --key-file"):
        settings_for(f"{line} {flag}")
    assert "--auto-tls is ignored" in "".join(map(formatEvent, events))


@pytest.mark.parametrize(
    "flag",
    [
        "",
        "--auto-tls --listen-client-urls=https://a:2",
        "--peer-auto-tls --listen-peer-urls=https://a:1",
    ],
)
def test_validity_is_ignored_only_without_a_self_signed_certificate(flag: str) -> None:
    _, warning = warnings_for(f"--self-signed-cert-validity=2 {flag}")
    assert ("--self-signed-cert-validity is ignored" in warning) == (not flag)


@pytest.mark.parametrize("text", ["7", "log-format", "[log-format]"])
def test_configuration_file_must_be_a_mapping(text: str) -> None:
    Path("f").write_text(text)
    with pytest.raises(FlagError, match="--config-file"):
        settings_for("--config-file f")


def test_log_format_has_the_names_of_etcd() -> None:
    assert options_for("--log-format=json").log_format is as_json
    assert options_for("--log-format=console").log_format is as_text
    assert options_for("").log_format is as_text
    assert warnings_for("--log-format=console")[1] == ""


def test_unknown_log_format_is_ignored_as_in_earlier_releases() -> None:
    assert options_for("--log-format=xml").log_format is as_text
    assert "--log-format is ignored" in warnings_for("--log-format=xml")[1]


@pytest.mark.parametrize("log_format", ["json", "console"])
def test_refused_flags_are_reported_in_the_format_of_the_log(
    log_format: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(command, "stop_ignoring_ctrl_c", lambda: None)
    monkeypatch.setitem(sys.modules, "OpenSSL", None)
    monkeypatch.setattr("sys.argv", ["etcd", "--discovery=x"])
    monkeypatch.setenv("ETCD_LOG_FORMAT", log_format)
    with pytest.raises(SystemExit):
        command.main()
    [line] = capsys.readouterr().err.splitlines()
    text = json.loads(line)["msg"] if log_format == "json" else line
    assert text.startswith("hraftd-etcd: --discovery is not supported")


@pytest.mark.parametrize(
    "line",
    [
        "--unknown --log-format json",
        "-log-format=json --debug=maybe",
        "--log-format=json --etcd-version=3.6",
        "--config-file=etcd.yaml",
        "--unknown",
    ],
)
def test_refusal_is_json_even_before_that_flag_is_read(
    line: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("etcd.yaml").write_text("{ca-file: x, log-format: json}")
    if line == "--unknown":
        monkeypatch.setenv("ETCD_LOG_FORMAT", "json")
    monkeypatch.setattr(command, "stop_ignoring_ctrl_c", lambda: None)
    monkeypatch.setattr(command, "_run", lambda it: EtcdOptions(it).parseOptions())
    monkeypatch.setitem(sys.modules, "OpenSSL", None)
    monkeypatch.setattr("sys.argv", ["etcd", *line.split()])
    with pytest.raises(SystemExit):
        command.main()
    record = json.loads(capsys.readouterr().err)
    assert (record["level"], record["msg"][:13]) == ("fatal", "hraftd-etcd: ")


@pytest.mark.parametrize(
    ("line", "variable", "reported"),
    [
        ("", "", DEFAULT_ETCD_VERSION),
        ("", "3.5.1", "3.5.1"),
        ("--etcd-version=3.5.2", "3.5.1", "3.5.2"),
    ],
)
def test_version_is_the_one_that_the_node_would_report(
    line: str, variable: str, reported: str, monkeypatch: Any, capsys: Any
) -> None:
    monkeypatch.setattr(command, "stop_ignoring_ctrl_c", lambda: None)
    monkeypatch.setitem(sys.modules, "OpenSSL", None)
    monkeypatch.setattr("sys.argv", ["etcd", "--version", *line.split()])
    monkeypatch.setenv("ETCD_ETCD_VERSION", variable)
    command.main()
    assert capsys.readouterr().out.startswith(f"etcd Version: {reported}\nhraftd ")


def test_defaults_are_those_of_etcd() -> None:
    settings: Settings = settings_for()
    me = settings.me
    assert (me.id, me.http, me.raft) == ("default", "localhost:2379", "localhost:2380")
    assert (settings.data_dir, settings.join) == (Path("default.etcd"), ())
    assert settings.limits.max_value_bytes == int(DEFAULTS["max-request-bytes"])


@pytest.mark.parametrize("line", ["-name x", "-name=x", "--name y --name=x --"])
def test_go_syntax(line: str) -> None:
    assert settings_for(line).me.id == "x"


@pytest.mark.medium
@pytest.mark.parametrize(
    ("line", "named"),
    [
        ("--cert-fiel x", "--cert-fiel"),
        ("--name", "--name"),
        ("--name a/b", "--name"),
        ("gateway", "gateway"),
        ("--debug false", "'false'"),
        ("--debug=maybe", "--debug"),
        ("--listen-client-urls unix://a:1", "--listen-client-urls"),
        ("--listen-client-urls http://a:99999", "--listen-client-urls"),
        ("--listen-client-urls https://a:1", "--cert-file"),
        ("--listen-metrics-urls https://a:1", "--cert-file"),
        (f"{TLS} --client-cert-auth", "--trusted-ca-file"),
        (f"{TLS} --advertise-client-urls http://a:2", "--listen-client-urls"),
        (f"{TRIO} {PEER_TLS}", "--listen-peer-urls"),
        (f"{TRIO},d=https://d:1", "--initial-cluster"),
        (f"{TRIO} --name d", "--initial-cluster"),
        ("--initial-cluster-state existing", "--initial-cluster-state"),
        ("--election-timeout 0", "--election-timeout"),
        ("--tls-min-version TLS1.1", "--tls-min-version"),
        ("--tls-min-version TLS1.3 --tls-max-version TLS1.2", "--tls-max-version"),
        ("--cipher-suites ECDHE-RSA-AES128-GCM-SHA256", "unknown cipher suite"),
        ("--cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA384", "unknown cipher"),
        (
            f"{TLS} --tls-max-version TLS1.2 --cipher-suites TLS_AES_128_GCM_SHA256",
            "--cipher-suites",
        ),
        ("--quota-backend-bytes 2GB", "--quota-backend-bytes"),
        ("--cors a/b", "--cors"),
        ("--max-txn-ops many", "--max-txn-ops"),
        ("--watch-progress-notify-interval soon", "watch-progress-notify-interval"),
    ],
)
def test_error_names_the_flag(line: str, named: str) -> None:
    with pytest.raises(FlagError, match=named):
        settings_for(line)


@pytest.mark.medium
@pytest.mark.parametrize("flag", flags.HONOURED)
def test_no_value_gives_an_error_that_names_an_option_of_hraftd(flag: str) -> None:
    odd = ("-1", "1e99", "a b", "http://:0", "http://localhost:2380", "http://a_:99999")
    errors = []
    for value in (*odd, *(f"default=http://a:1,b={it}" for it in odd)):
        try:
            settings_for(shlex.quote(f"--{flag}={value}"))
        except FlagError as error:
            errors.append(str(error))
    assert not native_options_in(" ".join(errors)), errors


def test_variables() -> None:
    assert settings_for(ETCD_NAME="x", ETCD_TLS_SERVICE_PORT="1").me.id == "x"
    with pytest.raises(FlagError, match="ETCD_NAME conflicts"):
        settings_for("--name y", ETCD_NAME="x")
    for name in ("CA_FILE", "ROOT_PASSWORD", "CERT_FIEL", "TRUSTED_CA", "CACERT"):
        with pytest.raises(FlagError, match=name):
            settings_for(**{f"ETCD_{name}": "x"})


def test_flags_may_be_spelled_as_in_etcd_3_6() -> None:
    flag = "watch-progress-notify-interval"
    Path("f").write_text(f"{flag}: 5s")
    for settings in (
        settings_for(f"--feature-gates=InitialCorruptCheck=true --{flag}=5s"),
        settings_for("--config-file f"),
        settings_for(**{variable_for(flag): "5s"}),
    ):
        assert settings.limits.max_idle_seconds == 5
    line = f"{PEER_TLS} --peer-trusted-ca-file ca"
    assert settings_for(line).etcd.peer_files.verifies_addresses
    skipping = settings_for(f"{line} --peer-skip-client-san-verification")
    assert not skipping.etcd.peer_files.verifies_addresses


def test_default_initial_cluster_suits_any_name() -> None:
    line = "--name x --initial-cluster default=http://localhost:2380"
    assert settings_for(line).me.id == "x"


def test_limit_on_operations_admits_three_full_lists_and_is_never_lowered() -> None:
    assert settings_for("--max-txn-ops 20000").limits.max_operations == 3 * 20000
    limits = settings_for("--max-txn-ops 128").limits
    assert limits == evolve(settings_for().limits, max_etcd_list=128)
    for line in ("", "--max-txn-ops=-1"):
        assert settings_for(line).limits.max_etcd_list == float("inf")


def test_whole_requests_are_limited_only_if_the_flag_is_given() -> None:
    assert settings_for("--max-request-bytes 2000").limits.max_etcd_write_bytes == 2000
    assert settings_for().limits.max_etcd_write_bytes == float("inf")


def test_configuration_file_replaces_other_flags_unless_they_concern_security() -> None:
    Path("f").write_text(
        "name: x\nwal-dir:\nproxy: off\nsnapshot-count: 7\nlog-outputs: [stderr]\n"
        "listen-peer-urls: https://a:1\n"
        "peer-transport-security: {cert-file: c, key-file: k, auto-tls: false}\n"
    )
    settings = settings_for("--config-file f --name y")
    assert (settings.me.id, settings.snapshots.threshold_entries) == ("x", 7)
    assert settings.etcd.peer_files[:3] == ("c", "k", None)
    with pytest.raises(FlagError, match="--peer-trusted-ca-file"):
        settings_for("--config-file f", ETCD_PEER_TRUSTED_CA_FILE="ca")
    harmless = "--auth-token=jwt --client-cert-auth=false"
    assert settings_for(f"--config-file f {harmless}") == settings


@pytest.mark.medium
@pytest.mark.parametrize(
    ("text", "line"),
    [
        (
            "watch-progress-notify-interval: 5000000000",
            "--watch-progress-notify-interval=5s",
        ),
        ("quota-backend-bytes: 8.589934592e+09", "--quota-backend-bytes=8589934592"),
        (
            "watch-progress-notify-interval: '200000000'",
            "--watch-progress-notify-interval=200ms",
        ),
        ("Data-Dir: d", "--data-dir=d"),
        ("experimental-snapshot-catch-up-entries: 5", ""),
        (
            "socket-options: {reuse-address: true, reuse-port: true}",
            "--socket-reuse-port",
        ),
        (
            (
                "listen-peer-urls: https://a:1\n"
                "peer-transport-security: {allowed-cn: [], auto-tls: true}"
            ),
            "--listen-peer-urls=https://a:1 --peer-auto-tls",
        ),
        (
            "peer-transport-security: {skip-client-san-verification: false}",
            "--peer-skip-client-san-verification=false",
        ),
        (
            (
                "listen-client-urls: https://a:2\n"
                "client-transport-security: {cert-file: c, key-file: k}\n"
                f"cipher-suites: [{RSA_SUITE}, {ECDSA_SUITE}]"
            ),
            f"{TLS} --cipher-suites={RSA_SUITE},{ECDSA_SUITE}",
        ),
    ],
)
def test_configuration_file_has_its_own_keys_and_units(text: str, line: str) -> None:
    Path("f").write_text(text)
    assert warnings_for("--config-file f") == warnings_for(line)


def test_unknown_setting_in_a_file_only_causes_a_warning() -> None:
    Path("f").write_text("colour: x")
    settings, warning = warnings_for("--config-file f")
    assert (settings, "colour is unknown" in warning) == (settings_for(), True)


def test_misspelt_setting_is_refused() -> None:
    Path("f").write_text("data_dir: x")
    with pytest.raises(FlagError, match="did you mean the setting data-dir"):
        settings_for("--config-file f")
    with pytest.raises(FlagError, match="ETCD_DATADIR is unknown"):
        settings_for(ETCD_DATADIR="x")
    # Images and charts have variables of their own.
    own = "ETCD_VERSION", "ETCD_INITIAL_CLUSTER_SIZE", "ETCD_UNSUPPORTED_ARCH"
    assert settings_for(**dict.fromkeys(own, "3")) == settings_for()


def test_configuration_file_may_override_a_setting_but_not_drop_it() -> None:
    Path("f").write_text("name: a")
    with pytest.raises(FlagError, match="overrides --data-dir; set it in the file"):
        settings_for("--config-file f", ETCD_DATA_DIR="d")
    assert settings_for("--config-file f", ETCD_NAME="b").me.id == "a"
    assert settings_for("--config-file f --max-wals 3").me.id == "a"
    Path("f").write_text("tls-min-version: TLS1.2")
    with pytest.raises(FlagError, match="overrides --tls-min-version"):
        settings_for("--config-file f --tls-min-version TLS1.3")


@pytest.mark.parametrize("flag", ["--auto-tls", "--peer-auto-tls"])
def test_auto_tls_is_refused_where_it_would_encrypt_nothing(flag: str) -> None:
    with pytest.raises(FlagError, match=f"{flag} needs an https URL"):
        settings_for(flag)


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("peer-transport-security: {allowed-cn: [x]}", "--peer-cert-allowed-cn"),
        ("peer-transport-security: {allowed-hostname: x}", "--peer-cert-allowed-host"),
        ("client-transport-security: {allowed-hostname: [x]}", "--client-cert-allowed"),
        ("client-transport-security: {allowed-cn: [x]}", "allowed-cn"),
        ("client-transport-securty: {trusted-ca-file: x}", "securty"),
        ("ca-file: x", "ca-file"),
        ("discovery-config: {token: x}", "--discovery-endpoints"),
        ("discovery-config: {endpoints: [x]}", "--discovery-endpoints"),
        ("discovery-config: x", "--discovery-endpoints"),
    ],
)
def test_setting_that_is_unsafe_to_ignore_is_refused(text: str, named: str) -> None:
    Path("f").write_text(text)
    with pytest.raises(FlagError, match=named):
        settings_for("--config-file f")


@pytest.mark.parametrize("text", ["[", "[a]", "peer-transport-security: x"])
def test_invalid_configuration_file_is_refused(text: str) -> None:
    Path("f").write_text(text)
    with pytest.raises(FlagError, match="--config-file"):
        settings_for("--config-file f")


def test_new_cluster_expects_a_majority_and_a_later_member_never_founds() -> None:
    new = settings_for(TRIO)
    assert (new.me.raft, new.join, new.expect) == ("a:1", ("b:1", "c:1"), 2)
    assert settings_for(f"{TRIO},d=http://d:1").expect == 3
    later = settings_for(f"{TRIO} --initial-cluster-state existing")
    assert (later.join, later.expect, later.etcd.token) == (new.join, 0, None)


def test_token_covers_the_members_in_any_order() -> None:
    token = settings_for(TRIO).etcd.token
    reordered = "--name b --initial-cluster c=http://c:1,b=http://b:1,a=http://a:1"
    assert settings_for(reordered).etcd.token == token
    assert settings_for(f"{TRIO},d=http://d:1").etcd.token != token


@pytest.mark.parametrize(
    ("urls", "address"),
    [("http://0.0.0.0:5", "a:5"), ("http://localhost:5,http://x:6", "x:6")],
)
def test_advertised_client_url_is_reachable(urls: str, address: str) -> None:
    assert settings_for(f"{TRIO} --advertise-client-urls {urls}").me.http == address


def test_quota_is_honoured_as_far_as_the_memory_allows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    memory = 1 << 30
    monkeypatch.setattr(tuning, "memory_limit", lambda: MemoryLimit(memory, ""))
    settings, warning = warnings_for(f"--quota-backend-bytes {8 << 30}")
    assert default_quota(memory) < settings.quota < memory / 2
    assert "all data is kept in memory" in warning
    for size in (1 << 20, default_quota(memory) + 1):
        assert settings_for(f"--quota-backend-bytes {size}").quota == size
    for size in (0, -1):
        assert settings_for(f"--quota-backend-bytes={size}").quota is None


@pytest.mark.parametrize(
    ("flag", "given", "nearest"),
    [
        ("--max-request-bytes", "10485760", "8387584"),
        ("--election-timeout", "499", "500"),
        ("--election-timeout", "60001", "60000"),
        ("--quota-backend-bytes", "1", "50000"),
        ("--cors", "*,http://a", "http://a"),
    ],
)
def test_value_beyond_a_limit_is_replaced(flag: str, given: str, nearest: str) -> None:
    settings, warning = warnings_for(f"{flag}={given}")
    assert warnings_for(f"{flag}={nearest}") == (settings, "")
    assert flag in warning


def test_each_destination_of_the_log_is_used_once() -> None:
    assert log_targets_of({}) == ["stderr"]
    outputs = {"log-outputs": "default,a.log,/dev/stdout,systemd/journal,stdout,"}
    assert log_targets_of(outputs) == ["a.log", "stderr", "stdout"]


@pytest.mark.skipif(shutil.which("openssl") is None, reason="install openssl")
def test_cipher_suites_are_translated_as_openssl_itself_names_them() -> None:
    table = subprocess.check_output(
        ["openssl", "ciphers", "-stdname", "ALL"], text=True
    )
    offered = [
        it["name"] for it in ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).get_ciphers()
    ]
    # Go has no suites with DHE or CCM, and none that combines CBC with SHA-384.
    pattern = r"^(TLS_(?:ECDHE_(?:RSA|ECDSA)|RSA)_WITH_(?:AES|CHACHA)\w+) +- (\S+)"
    pairs = re.findall(pattern, table, re.MULTILINE)
    assert (RSA_SUITE, "ECDHE-RSA-AES128-GCM-SHA256") in pairs
    for standard, name in pairs:
        if re.search("CCM|256_CBC_SHA.", standard):
            continue
        settings, warning = warnings_for(f"{TLS} --cipher-suites={standard}")
        expected = ((name,), False) if name in offered else ((), True)
        assert (settings.etcd.client_files.ciphers, standard in warning) == expected


@pytest.mark.parametrize(
    "suite", ["TLS_AES_128_GCM_SHA256", "TLS_RSA_WITH_RC4_128_SHA"]
)
def test_list_without_a_usable_suite_for_tls_1_2_leaves_only_1_3(suite: str) -> None:
    files = settings_for(f"{TLS} --cipher-suites={suite}").etcd.client_files
    assert files.min_version is ssl.TLSVersion.TLSv1_3


def test_reachable_port_is_a_weakness_unless_it_requires_a_certificate() -> None:
    assert weaknesses(settings_for(), None) == []
    [warning] = weaknesses(settings_for(TLS), None)
    assert "--listen-client-urls" in warning
    assert weaknesses(settings_for(f"{TLS} --trusted-ca-file ca"), None) == []


def test_reported_version_can_be_set() -> None:
    assert settings_for().etcd_version == "3.6.5"
    assert settings_for("--etcd-version=3.5.30").etcd_version == "3.5.30"
    for wrong in "3.6", "v3.6.0", "2.3.8", "3.06.0", "3.6.0-rc.1":
        with pytest.raises(FlagError, match="--etcd-version: expected"):
            settings_for(f"--etcd-version={wrong}")
