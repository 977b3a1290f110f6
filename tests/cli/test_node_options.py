"""The command line of a node: how options are parsed, and which are refused."""

import json
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from twisted.logger import LogLevel
from twisted.scripts.twistd import ServerOptions

from hraftd.cli.node.options import Options
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.reads import ReadLevel
from hraftd.node.node import Settings
from hraftd.raft.configuration import Server, Suffrage
from hraftd.raft.ready import Timing
from hraftd.server.leadership.leases import LeasePolicy
from hraftd.server.membership.voter_management import VotePolicy
from hraftd.server.snapshots.lifecycle import SnapshotPolicy

if TYPE_CHECKING:
    from collections.abc import Sequence


def settings_of(*arguments: str) -> Settings:
    options = Options()
    options.parseOptions(list(arguments))
    assert options.settings is not None
    return options.settings


def refusal_of(*arguments: str) -> str:
    """Return the error message that a command line exits with."""
    with pytest.raises(SystemExit) as ended:
        Options().parseOptions(list(arguments))
    line = ended.value.code
    # Python prints a string exit code to standard error, and exits with status 1.
    assert isinstance(line, str)
    assert line.startswith("hraftd: ")
    assert line.endswith(" (see hraftd --help)")
    assert "\n" not in line
    return line


class TestSettings:
    def test_default_is_a_single_node_cluster_on_loopback(self) -> None:
        """The data directory is named after the node."""
        settings = settings_of()
        assert settings == Settings(
            me=Server("localhost:12000", "localhost:12000", "localhost:11000"),
            raft_endpoint="tcp:12000:interface=127.0.0.1:backlog=4096",
            http_endpoint="tcp:11000:interface=127.0.0.1:backlog=4096",
            data_dir=Path("localhost_12000"),
        )
        assert settings.join == ()
        assert settings.me.is_voter
        assert settings.on_follower is OnFollower.ERROR
        assert settings.read_level is None
        assert settings.votes == VotePolicy(60, 86_400)
        assert settings.snapshots.threshold_entries == 8192
        assert settings.snapshots.trailing_entries == 10240
        assert settings.limits.max_key_bytes == 1024
        assert settings.limits.max_value_bytes == 1 << 20
        assert settings.limits.max_body_bytes == 8 << 20

    def test_expect_option_sets_the_initial_cluster_size_and_requires_join(
        self,
    ) -> None:
        assert settings_of("--expect", "3", "--join", "a:1").expect == 3
        assert "--expect requires --join" in refusal_of("--expect", "3")
        assert "expected a number of nodes, not 'no'" in refusal_of(
            "--expect", "no", "--join", "a:1"
        )

    def test_dead_after_and_forget_after_options_set_demotion_and_removal_delays(
        self,
    ) -> None:
        """They say when a silent member is demoted and removed; 0 means never."""
        settings = settings_of("--dead-after", "5m", "--forget-after", "0")
        assert settings.votes == VotePolicy(300, 0)
        assert "--dead-after: 10ms is too short; use at least" in refusal_of(
            "--dead-after", "10ms"
        )

    def test_election_timeout_is_configurable_but_has_a_minimum(self) -> None:
        """The leases of other nodes rely on that minimum."""
        assert settings_of().timing == Timing()
        assert settings_of("--election-timeout", "2s").timing == Timing(80)
        assert settings_of("--election-timeout", "60").timing == Timing(2400)
        for value, reason in (
            ("499ms", "the minimum is 500ms"),
            ("1000", "a number without a unit means seconds"),
            ("soon", "is not a valid duration"),
        ):
            assert reason in refusal_of("--election-timeout", value)

    def test_clock_drift_is_a_percentage_below_100(self) -> None:
        assert settings_of("--clock-drift", "99.5%").leases == LeasePolicy(0.995)
        for value in "100%", "-1", "little":
            assert "a percentage below 100" in refusal_of(f"--clock-drift={value}")

    def test_node_announces_its_addresses_only_if_it_may_have_moved(self) -> None:
        """Without ``--join``, a copy that is started elsewhere must not take over."""
        assert settings_of().advertised is None
        joining = settings_of("--join", "a:1")
        assert joining.advertised == joining.me

    def test_command_line_options_are_mapped_to_node_settings(self) -> None:
        settings = settings_of(
            *("--id", "node1", "--haddr", "0.0.0.0:1", "--raddr", "[::]:2"),
            *("--hadv", "db1.example.org:3", "--radv", "[2001:db8::1]:4"),
            *("--join", "a:5, b:6,:7", "--on-follower", "redirect"),
            *("--nonvoter", "--read-level", "linearizable"),
            *("--snapshot-threshold", "1000", "--snapshot-trailing=1"),
            *("--max-key-bytes", "100", "--max-value-bytes=8388508", "/data"),
        )
        assert settings.me == Server(
            "node1", "[2001:db8::1]:4", "db1.example.org:3", Suffrage.NONVOTER
        )
        assert settings.http_endpoint == "tcp:1:interface=0.0.0.0:backlog=4096"
        assert settings.raft_endpoint == r"tcp6:2:interface=\:\::backlog=4096"
        assert settings.join == ("a:5", "b:6", "localhost:7")
        assert settings.on_follower is OnFollower.REDIRECT
        assert settings.read_level is ReadLevel.LINEARIZABLE
        assert settings.snapshots == SnapshotPolicy(
            threshold_entries=1000, trailing_entries=1
        )
        assert settings.limits.max_key_bytes == 100
        # Together, they may fill a request.
        assert settings.limits.max_value_bytes == settings.limits.max_body_bytes - 100
        assert settings.data_dir == Path("/data")

    def test_join_option_is_repeatable(self) -> None:
        settings = settings_of("--join", "a:1,b:1", "-join=c:1")
        assert settings.join == ("a:1", "b:1", "c:1")

    def test_allow_origin_option_is_repeatable_and_refuses_a_url_with_a_path(
        self,
    ) -> None:
        settings = settings_of(
            *("--allow-origin", "http://localhost:3000/"),
            *("--allow-origin", "https://Example.org:443"),
        )
        assert settings.allowed_origins == (
            "http://localhost:3000",
            "https://example.org",
        )
        assert settings_of().allowed_origins == ()
        with pytest.raises(SystemExit, match="invalid origin 'localhost'"):
            settings_of("--allow-origin", "localhost")

    def test_trust_proxy_option_accepts_ip_addresses_and_networks_but_not_host_names(
        self,
    ) -> None:
        typed = "--trust-proxy", "10.0.0.5, fd00::1", "--trust-proxy", "10.1.0.0/24"
        proxies = settings_of(*typed).trusted_proxies
        found = [str(each) for each in proxies]
        assert found == ["10.0.0.5/32", "fd00::1/128", "10.1.0.0/24"]
        assert settings_of().trusted_proxies == ()
        with pytest.raises(SystemExit, match="--trust-proxy: 'nginx' does not"):
            settings_of("--trust-proxy", "nginx")

    def test_secure_option_sets_the_security_directory_and_allows_https_addresses(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        settings = settings_of("--secure", "secure", "--join", "https://a:1, b:2")
        hadv = settings_of("--secure=x", "--hadv", "https://db:1/")
        assert hadv.me.http == "db:1"
        assert settings.secure == Path("secure")
        assert settings.join == ("a:1", "b:2")
        assert not settings.insecure_too
        assert settings_of("--secure=x", "--insecure-too").insecure_too
        assert settings_of().secure is None
        assert settings_of("--insecure").insecure
        monkeypatch.setenv("HOME", "/home/me")
        monkeypatch.setenv("USERPROFILE", "/home/me")
        assert settings_of("--secure", "~/x").secure == Path("/home/me/x")

    @pytest.mark.parametrize(
        ("typed", "meant"),
        [
            ("-haddr :1 -raddr=:2 -inmem", "--haddr :1 --raddr=:2 --inmem"),
            ("--id node0 /data", "--id node0 /data"),
            ("-id=a=b", "--id=a=b"),
            ("-allow-origin=http://b", "--allow-origin=http://b"),
            ("-insecure-too -version -help", "--insecure-too --version --help"),
            ("-inmem=true --nonvoter=1", "--inmem --nonvoter"),
            ("--inmem=no -nonvoter=false", ""),
            # Unknown options are left as typed, so that the error can quote them.
            ("-bogus -n -", "-bogus -n -"),
            # A directory that looks like an option.
            ("-inmem -- -id", "--inmem -- -id"),
        ],
    )
    def test_go_style_single_dash_options_and_flag_values_are_accepted(
        self, typed: str, meant: str
    ) -> None:
        assert Options().normalize_go_options(typed.split()) == meant.split()

    @pytest.mark.medium
    @pytest.mark.parametrize("program", ["hraftd", "twistd"])
    @pytest.mark.parametrize("word", ["data", "data1", "stauts", "backup"])
    def test_bare_word_after_a_nodes_option_is_the_data_directory(
        self, program: str, word: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.chdir(tmp_path)
        monkeypatch.setattr(sys, "argv", [program])
        for options in (
            "-id node0",
            "--id=node0",
            "-join :11000",
            "--join=localhost:1",
            "--join localhost:1 --nonvoter",
            "--join=localhost:1 -nonvoter=false",
            "--secure x --insecure-too",
            "--haddr :1 --secure x",
        ):
            assert settings_of(*options.split(), word).data_dir == Path(word)

    def test_bare_word_without_a_nodes_option_is_a_command_except_under_twistd(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.chdir(tmp_path)
        monkeypatch.setattr(sys, "argv", ["twistd"])
        assert settings_of("ls").data_dir == Path("ls")
        assert settings_of("-secure", "x", "ls").data_dir == Path("ls")
        monkeypatch.setattr(sys, "argv", ["hraftd"])
        assert "did you mean list?" in refusal_of("-secure", "x", "ls")
        (tmp_path / "ls").mkdir()
        assert settings_of("-secure", "x", "ls").data_dir == Path("ls")

    @pytest.mark.parametrize("level", list(LogLevel.iterconstants()))
    def test_log_level_accepts_every_twisted_level_and_defaults_to_info(
        self, level: object
    ) -> None:
        options = Options()
        options.parseOptions([])
        assert options.log_level is LogLevel.info
        options.parseOptions(["--log-level", level.name])
        assert options.log_level is level

    def test_double_dash_is_not_an_abbreviation(self) -> None:
        assert settings_of("--", "data").data_dir.name == "data"

    def test_usage_error_is_json_if_the_log_would_be(self) -> None:
        with pytest.raises(SystemExit) as ended:
            Options().parseOptions(["--unknown", "--log-format=json"])
        assert "--unknown" in json.loads(ended.value.code)["msg"]

    def test_inmem_option_ignores_the_data_directory(self) -> None:
        assert settings_of("--inmem").data_dir is None
        assert settings_of("--inmem", "./there").data_dir is None

    def test_endpoint_strings_are_accepted_as_listen_addresses(self) -> None:
        """For a TCP endpoint, the advertised address is derived from the string."""
        settings = settings_of(
            *("--raddr", "tcp:2:interface=127.0.0.1"),
            *("--haddr", "unix:/run/hraftd", "--hadv", "localhost:80"),
        )
        assert settings.raft_endpoint == "tcp:2:interface=127.0.0.1"
        assert settings.http_endpoint == "unix:/run/hraftd"
        assert settings.me == Server("127.0.0.1:2", "127.0.0.1:2", "localhost:80")

    @pytest.mark.parametrize(
        ("server_id", "folder"),
        [
            ("node0", "node0"),
            ("10.0.0.1:12000", "10.0.0.1_12000"),
            ("[::1]:12000", "___1__12000"),
            ("ünï", "ünï"),
        ],
    )
    def test_default_data_directory_has_a_portable_name_for_any_node_id(
        self, server_id: str, folder: str
    ) -> None:
        assert settings_of("--id", server_id).data_dir == Path(folder)


WRONG = [
    (["--bogus"], "option --bogus not recognized"),
    (["--id"], "option --id requires argument"),
    (["--id", ""], "--id: '' is not a valid node id"),
    (["--id", "a b"], "--id: 'a b' is not a valid node id"),
    (["--id", "a" * 129], "is not a valid node id; use up to 128"),
    (["--haddr", ""], "--haddr: invalid address ''"),
    (
        ["--haddr", "localhost:http"],
        "--haddr: 'http' in 'localhost:http' is not a valid port number",
    ),
    (["--haddr", "0.0.0.0:80"], "reachable address with --hadv HOST:PORT"),
    (["--raddr", "[::]:80"], "reachable address with --radv HOST:PORT"),
    (["--raddr", ":0"], "reachable address with --radv HOST:PORT"),
    (["--raddr", "tcp:80"], "reachable address with --radv HOST:PORT"),
    (["--raddr", "tcp:eighty"], "--raddr: 'eighty'"),
    (["--haddr", "unix:/run/x"], "reachable address with --hadv HOST:PORT"),
    (["--hadv", "0.0.0.0"], "--hadv: invalid address '0.0.0.0'"),
    (["--hadv", "db:0"], "'db:0': cannot connect to port 0"),
    (
        ["--hadv", "0.0.0.0:80"],
        "--hadv: cannot connect to the wildcard address '0.0.0.0:80'",
    ),
    (["--radv", "[::]:80"], "--radv: cannot connect to the wildcard address '[::]:80'"),
    (["--haddr", ":1", "--raddr", ":1"], "must differ, but both are localhost:1"),
    (["--join", ""], "--join: no address found in ''; expected host:port"),
    (["--join", " , "], "--join: no address found in ' , '"),
    (["--join", "https://a:1"], "--join: HTTPS requires --secure DIR"),
    (["--hadv", "https://a:1"], "--hadv: HTTPS requires --secure DIR"),
    (["--secure", ""], "--secure is empty"),
    (["--insecure-too"], "--insecure-too has no effect without --secure DIR"),
    (["--insecure", "--secure", "x"], "--insecure cannot be combined with --secure"),
    (["--insecure", "--insecure-too"], "combined with --secure or --insecure-to"),
    (["--on-follower", "proxy"], "'proxy'; expected one of: error, redirect, forward"),
    (["--read-level", "Weak"], "'Weak'; expected one of: none, local, weak, lease,"),
    (["--audit-log", ""], "--audit-log is empty"),
    (
        ["--log-level", "verbose"],
        "'verbose'; expected one of: debug, info, warn, error",
    ),
    (["--nonvoter=perhaps"], "--nonvoter: 'perhaps' is not a valid boolean"),
    (["--nonvoter", "false"], "use --nonvoter=false, or ./false for a new data dir"),
    (["--join", "a:1", "b:1"], "with commas, as in --join a:1,b:1"),
    (["--join=a:1", "b:1"], "with commas, as in --join a:1,b:1"),
    (["\u2013id", "node0"], "'\u2013id' starts with a typographic dash"),
    (["\u2014\u2014inmem"], "instead of a hyphen; use --inmem"),
    (["--snapshot-threshold", "0"], "--snapshot-threshold: expected a number"),
    (["--snapshot-trailing", "0"], "expected a number of entries, not '0'"),
    (["--max-key-bytes", "0"], "--max-key-bytes: expected a number of bytes, not '0'"),
    (
        ["--max-key-bytes", "-1"],
        "--max-key-bytes: expected a number of bytes, not '-1'",
    ),
    (
        ["--max-value-bytes", "1k"],
        "--max-value-bytes: expected a number of bytes, not '1k'",
    ),
    (["--max-value-bytes", "8388608"], "request size limit of 8388608 bytes"),
    (["./a", "b"], "unexpected argument 'b'"),
    (["./a", "--id", "b"], "unexpected argument '--id'"),
    ([""], "DATA_DIR is empty"),
    # An option of a later version is refused, not silently ignored.
    (["--max-ttl", "5"], "option --max-ttl not recognized"),
]
if sys.platform != "win32":
    # Windows guesses the home directory of an unknown user.
    WRONG += [
        (["~nobody.of.this.name/x"], "DATA_DIR ~nobody.of.this.name/x: "),
        (["~nobody.of.this.name\0/x"], "DATA_DIR ~nobody.of.this.name"),
    ]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("arguments", "said"), WRONG, ids=[" ".join(words)[:40] for words, _ in WRONG]
)
def test_invalid_options_are_refused_with_an_explanation(
    arguments: Sequence[str], said: str
) -> None:
    assert said in refusal_of(*arguments)


def test_version_option_prints_the_version_and_exits(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with pytest.raises(SystemExit) as ended:
        Options().parseOptions(["--version"])
    assert ended.value.code == 0
    assert capsys.readouterr().out.startswith("hraftd ")


@pytest.mark.parametrize(
    ("command", "option", "synopsis"),
    [
        ("/usr/bin/hraftd", "-h", "Usage: hraftd [options] [DATA_DIR]"),
        ("hraftd.exe", "--help", "Usage: hraftd [options] [DATA_DIR]"),
        ("twistd", "--help", "[options] [DATA_DIR]"),
    ],
)
def test_help_shows_the_command_name_and_every_option(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    command: str,
    option: str,
    synopsis: str,
) -> None:
    monkeypatch.setattr(sys, "argv", [command])
    with pytest.raises(SystemExit) as ended:
        Options().parseOptions([option])
    assert not ended.value.code
    shown = capsys.readouterr().out
    assert shown.startswith(synopsis)
    for name, *_ in Options.optFlags + Options.optParameters:
        assert f"--{name}" in shown


class TestEnvironment:
    """Settings in the environment, as the systemd unit has them."""

    @staticmethod
    def start(*arguments: str) -> Options:
        """Parse the command line of a process that runs a node."""
        command = ServerOptions()
        command.parseOptions(["hraftd", *arguments])
        options = command.subOptions
        assert isinstance(options, Options)
        return options

    def test_hraftd_secure_variable_is_the_default_for_the_secure_option(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """An empty value is ignored."""
        for value, arguments, meant in (
            ("a", (), Path("a")),
            ("a", ("--secure", "b"), Path("b")),
            ("", (), None),
        ):
            monkeypatch.setenv("HRAFTD_SECURE", value)
            settings = self.start(*arguments).settings
            assert settings is not None
            assert settings.secure == meant
        monkeypatch.setenv("HRAFTD_SECURE", "a")
        assert settings_of().secure is None

    @pytest.mark.parametrize(
        ("name", "said"),
        [
            ("HRAFTD_JOIN", "HRAFTD_OPTIONS=--join ..."),
            ("HRAFTD_LOG_LEVEL", "HRAFTD_OPTIONS=--log-level ..."),
            ("HRAFTD_OPTS", "HRAFTD_OPTIONS=..."),
            ("HRAFT_SECURE", "HRAFTD_OPTIONS=--secure ..."),
        ],
    )
    def test_unsupported_environment_variable_is_an_error_even_if_empty(
        self, monkeypatch: pytest.MonkeyPatch, name: str, said: str
    ) -> None:
        defaults = settings_of()
        monkeypatch.setenv(name, "")
        with pytest.raises(SystemExit, match=f"environment variable {name}") as ended:
            self.start()
        assert said in str(ended.value)
        # A program that embeds a node may have the variable, which the node ignores.
        monkeypatch.setenv(name, "debug")
        assert settings_of() == defaults

    @pytest.mark.parametrize(
        "name",
        [
            "MY_HRAFTD_JOIN",
            # Other commands read these.
            *("HRAFTD_SECURE", "HRAFTD_CA", "HRAFTD_USER", "HRAFTD_ENDPOINTS"),
            "HRAFTD_ENDPOINT",
            # Kubernetes and Docker set these for a service called hraftd or hraftd-0.
            *("HRAFTD_SERVICE_HOST", "HRAFTD_SERVICE_PORT", "HRAFTD_SERVICE_PORT_HTTP"),
            *("HRAFTD_PORT", "HRAFTD_PORT_11000_TCP", "HRAFTD_PORT_11000_TCP_ADDR"),
            *("HRAFTD_0_SERVICE_HOST", "HRAFTD_0_PORT_11000_TCP_PROTO", "HRAFTD_NAME"),
        ],
    )
    def test_variables_used_by_clients_or_by_containers_are_accepted(
        self, monkeypatch: pytest.MonkeyPatch, name: str
    ) -> None:
        monkeypatch.setenv(name, "x")
        self.start()

    @pytest.mark.parametrize(
        ("name", "value", "arguments"),
        [
            ("HRAFTD_HADDR", "localhost:11005", ["--haddr", "localhost:11005"]),
            ("HRAFTD_RADDR", "localhost:12005", ["--raddr", "localhost:12005"]),
            ("HRAFTD_HADDR", "a:1", ["--haddr=0.0.0.0:1", "--hadv=a:1"]),
            ("HRAFTD_OPTIONS", "-join 'a:1' -inmem", ["-join", "a:1", "-inmem"]),
            ("HRAFTD_OPTIONS", '--audit-log="a b"', ["--audit-log=a b"]),
            # A shell that expands the variable keeps its quotes.
            ("HRAFTD_OPTIONS", '--audit-log "a"', ["--audit-log", '"a"']),
        ],
    )
    def test_variable_for_the_systemd_unit_must_reach_the_command_line(
        self, monkeypatch: pytest.MonkeyPatch, name, value, arguments
    ) -> None:
        monkeypatch.setenv(name, value)
        self.start(*arguments)
        with pytest.raises(SystemExit, match=f"{name} would have no effect"):
            self.start()
        monkeypatch.setenv(name, " ")
        self.start()

    def test_part_of_another_word_does_not_count_as_a_variables_option(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setenv("HRAFTD_OPTIONS", "--quota 20MB")
        with pytest.raises(SystemExit, match="would have no effect"):
            self.start("--quota", "120MB")

    def test_port_number_is_not_taken_for_a_container_platforms_variable(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setenv("HRAFTD_PORT", "11005")
        with pytest.raises(SystemExit, match="environment variable HRAFTD_PORT"):
            self.start()


def test_inmem_refuses_only_a_directory_that_has_data(tmp_path: Path) -> None:
    assert settings_of("--inmem", str(tmp_path)).data_dir is None
    (tmp_path / "hraftd.sqlite3").touch()
    assert "would ignore the data" in refusal_of("--inmem", str(tmp_path))


def test_quota_is_a_size_or_off() -> None:
    assert settings_of().quota is None
    assert settings_of("--quota", "2GiB").quota == 2 << 30
    assert settings_of("--quota", "off").quota == float("inf")
    assert "--quota: 'much' is not a valid size" in refusal_of("--quota", "much")
    assert "add a unit" in refusal_of("--quota", "49999")
    assert settings_of("--quota", "50kB").quota == 50_000
