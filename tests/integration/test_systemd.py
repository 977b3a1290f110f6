"""
The systemd unit, and the multi-machine commands in the guide.

The commands run in one container that has the addresses of three machines. Its files
are those of the host, under an in-memory overlay that disappears with the test.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
from configparser import ConfigParser
from pathlib import Path

import pytest

from hraftd import __version__
from hraftd.cli.tap import STOP_TIMEOUT
from tests.project.pages import blocks, commands, sections, text_of
from tests.tools.processes import ROOT, until

UNIT = ROOT / "conf/hraftd@.service"

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(not UNIT.exists(), reason="needs the checkout"),
]

#: Sets up the container's files, and keeps them until standard input is closed.
_FILES = """
mount --make-rprivate / && mount -t tmpfs tmpfs "$1" && cd "$1" && mkdir upper work root
mount -t overlay -o "lowerdir=/,upperdir=$1/upper,workdir=$1/work" overlay root
rm -rf root/etc/systemd/system/*.wants root/etc/hraftd root/opt/hraftd*
echo ready
exec cat
"""
_BOOT = "--private-network --register=no --keep-unit --console=pipe --boot"

#: Runs a line that needs the package index, which the machine cannot reach.
_INSTALL = """
mount --rbind /dev "$1/dev" && mount -t proc proc "$1/proc"
exec chroot "$1" sh -ec "cd /checkout; $2"
"""

_PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

_GUIDE = text_of("docs/guide/production.rst")
[_SETTINGS] = blocks(_GUIDE, "ini")
[_VARIABLES] = blocks(_GUIDE, "sh")
[_PROGRAM] = blocks(_GUIDE, "python")
_BACKUPS = sections(text_of("docs/guide/backups.rst"))
_RECOVERY = sections(text_of("docs/reference/recovery.rst"))[
    "Recover when a majority is lost"
]

#: The next release is this one under another number.
_NEXT_VERSION = "99.0.0"

#: Where the guide installs hraftd at first, and where an upgrade installs it.
[_FIRST] = re.findall(r"-m venv (/opt/hraftd-\S+)", _GUIDE)
_NEXT = f"/opt/hraftd-{_NEXT_VERSION}"


def _upgrading() -> str:
    """Return the steps of an upgrade and a rollback, for this release and the next."""
    text = text_of("docs/guide/upgrading.rst")
    new, old = re.findall(r"ln -sfT (/opt/hraftd-\S+)", text)
    return text.replace(new, _NEXT).replace(old, _FIRST)


#: Steps that the guide describes only in prose, keyed by the start of the next command.
_MEANWHILE = {
    "chown -R": f"""
        for i in 0 1 2; do
            ip address add 10.0.0.1$i dev lo
            echo '{_SETTINGS}' |
                sed "/ADDR=/s/0.10:/0.1$i:/; s/node0/node$i/" >/etc/hraftd/node$i.env
        done""",
    "systemctl enable --now hraftd@node0": """
        systemctl enable --now hraftd@node1 hraftd@node2""",
    # The program has only the variables that the guide gives it.
    "hraftd role": f"""
        unset HRAFTD_SECURE HRAFTD_ENDPOINTS
        cd /tmp && cp /etc/hraftd/secure/ca.pem .
        {_VARIABLES.replace("app:PASSWORD", "$(cat /root/app)")}
        /opt/hraftd/bin/python -c '{_PROGRAM}'""",
    "hraftd remove": "rm -r /var/lib/hraftd/node2",
    f"mkdir {_NEXT}": f"""
        sed -i '/^__version__ = /s/".*"/"{_NEXT_VERSION}"/' hraftd/__init__.py""",
    # The test skipped the dependencies, which are slow to install a second time.
    f"ln -sfT {_NEXT}": f"""
        cd {_FIRST}
        for each in lib/*/site-packages/*; do
            case $each in */hraftd*) continue;; esac
            cp -rlu "$each" "{_NEXT}/${{each%/*}}"
        done""",
    "systemctl stop hraftd@node0": "systemctl stop hraftd@node1 hraftd@node2",
}


class Machine:
    """A root directory with systemd, and a network of its own."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._files = subprocess.Popen(
            ["unshare", "--mount", "sh", "-ec", _FILES, "sh", str(folder)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._files.stdout is not None
        assert self._files.stdout.readline() == b"ready\n"
        self._outside = ["nsenter", f"--target={self._files.pid}", "--mount"]
        root = Path(f"/proc/{self._files.pid}/root{folder}/root")
        self._printed: dict[str, str] = {}
        #: The ``export`` commands typed so far.
        self.exports = ""
        # Links must not be followed: Wine leaves one to the root directory in build/.
        ignore = shutil.ignore_patterns("venv", "build", ".*")
        shutil.copytree(ROOT, root / "checkout", symlinks=True, ignore=ignore)
        if sys.base_prefix not in ("/usr", "/usr/local"):
            # The system's Python may be too old, and a service cannot read home
            # directories, so install the interpreter that runs the tests.
            copy = ["cp", "-a", "--remove-destination", f"{sys.base_prefix}/."]
            subprocess.run([*copy, root / "usr/local"], check=True)
        # There is no other machine.
        copies = root / "usr/local/bin/scp"
        copies.write_text('#!/bin/sh\ncp -rp "$2" "/tmp/${3%%:*}"\n')
        copies.chmod(0o755)

        line = ["systemd-nspawn", f"--directory={folder}/root", *_BOOT.split()]
        self._systemd = subprocess.Popen([*self._outside, *line])
        find = ["pgrep", "--exact", "--parent", str(self._systemd.pid), "systemd"]
        first = until(lambda: subprocess.run(find, capture_output=True).stdout, "init")
        self._inside = ["nsenter", f"--target={int(first)}", "--all"]
        self.type("systemctl is-active multi-user.target")
        self.type("ldconfig")

    def type(self, line: str, shown: str = "") -> None:
        """Run a command in the checkout until it succeeds and prints ``shown``."""
        words = [*self._inside, "sh", "-ec", f"cd /checkout\n{self.exports}{line}"]
        if "pip " in line or "venv" in line:
            words = [*self._outside, "unshare", "--mount", "sh", "-ec", _INSTALL]
            words += ["sh", f"{self._folder}/root", line]

        def works() -> bool:
            done = subprocess.run(
                words,
                env=os.environ | {"PATH": _PATH},
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=300,
                check=False,
            )
            self._printed[line] = done.stdout
            return done.returncode == 0 and shown in done.stdout

        until(works, line)

    def end(self) -> None:
        self._systemd.send_signal(signal.SIGTERM)
        self._systemd.wait(60)
        self._files.communicate(timeout=60)
        for line, printed in self._printed.items():
            print(f"$ {line}\n{printed}")


@pytest.mark.skipif(
    shutil.which("systemd-nspawn") is None or os.geteuid() != 0,
    reason="needs root, and in Debian: apt install systemd-container",
)
def test_documented_systemd_commands_work(tmp_path: Path) -> None:
    backups = _BACKUPS["Take backups"] + _BACKUPS["Restore a backup"]
    text = _GUIDE + backups + _upgrading() + _RECOVERY
    machine = Machine(tmp_path)
    # The status after the setup, the replacement, the upgrade, the rollback and the
    # recovery.
    statuses = [
        *["3 of 3 members reachable; can lose 1"] * 2,
        f"Version: {__version__} on node0, node1; {_NEXT_VERSION} on node2\n",
        f"Version: {__version__} on node0, node1, node2\n",
        "2 of 2 members reachable",
    ]
    try:
        for command in commands(text):
            line = command.line
            for beginning, meanwhile in _MEANWHILE.items():
                if line.startswith(beginning):
                    machine.type(meanwhile)
            if line.startswith("export "):
                machine.exports += f"{line}\n"
            elif line == "hraftd status":
                machine.type(line, statuses.pop(0))
            elif line.startswith("hraftd user --cluster app "):
                machine.type(f"{line} >/root/app")
            elif line.startswith("runuser"):
                machine.type(f"echo yes | {line}")
            elif line.startswith("mkdir /opt/hraftd-"):
                machine.type(f"export PIP_NO_DEPS=1; {line}")
            else:
                machine.type(line)
        assert not statuses
        machine.type("hraftd get app/color", "blue")
    finally:
        machine.end()


def test_systemd_unit_always_restarts_the_node() -> None:
    """Even after signals that systemd counts as a clean exit, and without a limit."""
    unit = ConfigParser(interpolation=None)
    unit.read(UNIT)
    assert unit["Unit"]["StartLimitIntervalSec"] == "0"
    assert unit["Service"]["Restart"] == "always"
    assert float(unit["Service"]["TimeoutStopSec"].rstrip("s")) > 2 * STOP_TIMEOUT


@pytest.mark.skipif(
    shutil.which("systemd-analyze") is None,
    reason="needs systemd-analyze; in Debian: apt install systemd",
)
def test_systemd_analyze_gives_the_unit_a_good_security_score(tmp_path: Path) -> None:
    """That means a score below 2.5."""
    instance = tmp_path / "hraftd@node0.service"
    shutil.copy(UNIT, instance)
    command = ["systemd-analyze", "security", "--offline=true", "--no-pager"]
    rated = subprocess.run(
        [*command, "--threshold=25", str(instance)],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    if "unrecognized option" in rated.stderr:
        pytest.skip("needs systemd 250 or later")
    assert rated.returncode == 0, rated.stdout[-500:]
