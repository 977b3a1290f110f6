"""Reads etcd's flags from a command line, ``ETCD_*`` variables or a YAML file."""

from __future__ import annotations

import re
from difflib import get_close_matches
from pathlib import Path
from typing import TYPE_CHECKING

import yaml
from twisted.logger import Logger

from hraftd.cli.etcd import flags
from hraftd.cli.etcd.flags import FlagError
from hraftd.common.parsing import parse_go_boolean
from hraftd.common.paths import read_text_file

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

_log = Logger()

#: Variables that Kubernetes sets for a service whose name starts with etcd.
_SERVICE_LINK = re.compile(r"_SERVICE_|_PORT(_|$)")

#: The sections of a configuration file, and the prefixes of the flags in them.
_SECTIONS = {
    "client-transport-security": "",
    "peer-transport-security": "peer-",
    "socket-options": "socket-",
}

#: The settings of a file that, even with that prefix, are not named after their flags.
_RENAMED = {
    "allowed-hostname": "client-cert-allowed-hostname",
    "peer-allowed-hostname": "peer-cert-allowed-hostname",
    "discovery-config": "discovery-endpoints",
    "peer-allowed-cn": "peer-cert-allowed-cn",
    "experimental-snapshot-catch-up-entries": "experimental-snapshot-catchup-entries",
}

#: The only duration that is honoured. A file gives it as a number of nanoseconds.
_DURATION = "experimental-watch-progress-notify-interval"


def _normalize(name: str, value: str) -> str:
    """Spell a boolean flag's value as ``true`` or ``false``."""
    if name not in flags.BOOLEAN:
        return value
    try:
        return str(parse_go_boolean(value)).lower()
    except ValueError as error:
        raise FlagError(f"--{name}: {error}") from error


def parse_command_line(arguments: Sequence[str]) -> dict[str, str]:
    """Parse flags as Go's ``flag`` package does, or raise :exc:`FlagError`."""
    given: dict[str, str] = {}
    words = iter(arguments)
    for word in words:
        if word == "--" and arguments[-1] == "--":
            break
        parsed = re.fullmatch(r"--?([^-=][^=]*)(?:=(.*))?", word, re.DOTALL)
        if parsed is None:
            raise FlagError(f"{word!r} is not a valid flag")
        name = flags.canonical(parsed[1])
        value = parsed[2]
        if name not in flags.ALL and name not in flags.BOOLEAN:
            raise FlagError(f"flag provided but not defined: --{name}")
        if value is None:
            value = "true" if name in flags.BOOLEAN else next(words, None)
        if value is None:
            raise FlagError(f"flag needs an argument: --{name}")
        # Other lists are replaced, as in etcd: adding could open an unwanted port.
        if name == "cors" and value and given.get(name):
            value = f"{given[name]},{value}"
        given[name] = _normalize(name, value)
    # An empty value counts as unset.
    return {name: value for name, value in given.items() if value}


def complete(given: dict[str, str], environment: Mapping[str, str]) -> dict[str, str]:
    """
    Add the environment and any configuration file to the flags of a command line.

    :raises FlagError: if the sources conflict, or a flag has an unsupported value.
    """
    _add_variables(given, environment)
    if "config-file" in given:
        given = _replace_with_file(given)
    for name, value in given.items():
        if name in flags.IGNORED:
            _log.info("{note}", note=f"--{name} is ignored: {flags.IGNORED[name]}")
        elif name in flags.UNSUPPORTED:
            usual, reason = flags.UNSUPPORTED[name]
            if value != usual:
                _log.warn("{note}", note=f"--{name} is ignored: {reason}")
        elif name in flags.RESTRICTED:
            allowed, advice = flags.RESTRICTED[name]
            if value != allowed:
                unless = f" unless it is {allowed}" if allowed else ""
                raise FlagError(f"--{name} is not supported{unless}; {advice}")
    automatic = ("auto-tls", "peer-auto-tls")
    validity = "self-signed-cert-validity"
    if given.get(validity, "1") != "1" and "true" not in map(given.get, automatic):
        _log.warn("{note}", note=f"--{validity} is ignored: it needs --auto-tls")
    return given


def _add_variables(given: dict[str, str], environment: Mapping[str, str]) -> None:
    for variable, value in sorted(environment.items()):
        if not (variable.startswith("ETCD_") and value):
            continue
        name = flags.canonical(variable.removeprefix("ETCD_").lower().replace("_", "-"))
        if name in flags.ALL:
            typed = given.get(name)
            given[name] = _normalize(name, value)
            if typed not in (None, given[name]):
                raise FlagError(f"{variable} conflicts with --{name}; unset one")
        elif flags.is_about_security(name) and not _SERVICE_LINK.search(variable):
            raise FlagError(f"{variable} is unknown, but concerns security; unset it")
        else:
            _refuse_misspelling(name, variable)
            _log.info("{note}", note=f"{variable} is ignored: etcd has no such flag")


def _replace_with_file(others: dict[str, str]) -> dict[str, str]:
    """Return the flags in the configuration file, which overrides all others."""
    path = others.pop("config-file")
    try:
        document = yaml.safe_load(read_text_file(Path(path)))
    except (OSError, ValueError, RecursionError, yaml.YAMLError) as error:
        raise FlagError(f"--config-file: {' '.join(str(error).split())}") from error
    if isinstance(document, dict) and "log-format" in document:
        # The caller needs this to report a refusal of any other setting.
        others["log-format"] = _as_text("log-format", document["log-format"])
    given = {}
    for section, key, value in _flatten(document):
        name = _SECTIONS.get(section, "") + key
        name = flags.canonical(_RENAMED.get(name, name))
        text = _as_text(name, value)
        setting = f"{section} {key}".strip()
        if text and name in flags.ALL:
            given[name] = _normalize(name, text)
        elif value and _may_concern_security(setting, value):
            raise FlagError(
                f"--config-file: unknown or unsupported setting {setting}, which "
                "may concern security"
            )
        elif value:
            _refuse_misspelling(name, f"--config-file: {setting}")
            _log.warn("{note}", note=f"--config-file: {setting} is unknown and ignored")
    for name, value in others.items():
        if given.get(name) != value:
            is_harmless = (
                name in (*flags.UNSUPPORTED, *flags.OVERRIDABLE) or value == "false"
            )
            is_dropped = name in flags.HONOURED and name not in given
            if (is_dropped or flags.is_about_security(name)) and not is_harmless:
                raise FlagError(f"--config-file overrides --{name}; set it in the file")
            _log.info("{note}", note=f"--{name} is ignored: --config-file overrides it")
    return given


def _refuse_misspelling(name: str, written: str) -> None:
    """Raise :exc:`FlagError` if an unknown name is nearly that of an honoured flag."""
    dashed = name.replace("_", "-")
    for meant in get_close_matches(dashed, flags.HONOURED, n=1, cutoff=0.9):
        raise FlagError(f"{written} is unknown; did you mean the setting {meant}?")


def _may_concern_security(setting: str, value: object) -> bool:
    """Return whether to refuse an unknown setting, which may be a mistyped section."""
    return (
        "security" in setting
        or isinstance(value, dict)
        or flags.is_about_security(setting)
    )


def _flatten(settings: object, section: str = "") -> Iterator[tuple[str, str, object]]:
    """Yield the section, key and value of each setting. etcd ignores the keys' case."""
    if not isinstance(settings, dict | None):
        raise FlagError(f"--config-file: {section or 'the file'} must be a mapping")
    for written, value in (settings or {}).items():
        key = str(written).lower()
        if key in _SECTIONS and not section:
            yield from _flatten(value, key)
        elif key == "discovery-config" and isinstance(value, dict):
            # Its other settings only tune a discovery that these two turn on.
            wanted = {str(name).lower(): it for name, it in value.items()}
            yield section, key, wanted.get("endpoints") or wanted.get("token")
        else:
            yield section, key, value


def _as_text(name: str, value: object) -> str:
    """Spell a file's value as the flag of that name takes it."""
    if isinstance(value, float) and value.is_integer():
        # Helm writes large numbers with an exponent.
        value = int(value)
    if name == _DURATION and re.fullmatch("[0-9]{1,19}", str(value)):
        return f"{int(str(value)) // 1_000_000}ms"
    if name == "proxy" and value is False:
        # YAML reads an unquoted "off" as false.
        return "off"
    items = value if isinstance(value, list) else [value]
    return ",".join(str(it) for it in items if it is not None)
