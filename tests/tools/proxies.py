"""Runs the proxies with the complete configurations in ``conf/``."""

import re
import shutil
from typing import TYPE_CHECKING

from tests.project.pages import text_of

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

#: By name: the program, and its configuration in ``conf/``.
PROXIES = {
    "haproxy-tcp": ("haproxy", "haproxy-tcp.cfg"),
    "haproxy-http": ("haproxy", "haproxy-http.cfg"),
    "nginx": ("nginx", "nginx.conf"),
}


def program_at(name: str) -> str | None:
    """Return the path of a program, also searching the ``sbin`` directories."""
    return shutil.which(name) or shutil.which(name, path="/usr/sbin:/usr/local/sbin")


def configuration(
    name: str, port: int, node_ports: Sequence[int], ca: Path, certificate: Path
) -> str:
    """
    Return a proxy's configuration, with other addresses and paths.

    :param certificate: has the certificate and the key that the proxy's clients see.
    """
    text = text_of(f"conf/{PROXIES[name][1]}")
    for number, node_port in enumerate(node_ports):
        text = text.replace(f"10.0.0.1{number}:11000", f"127.0.0.1:{node_port}")
    assert "10.0.0." not in text
    text = re.sub(r"(bind|listen) :?11000", rf"\1 127.0.0.1:{port}", text)
    text = re.sub(r"/etc/\w+/hraftd-ca\.pem", str(ca), text)
    return re.sub(r"/etc/\w+/proxy\.pem", str(certificate), text)


def command_line(name: str, text: str, directory: Path) -> tuple[str, ...]:
    """Save a configuration, and return a command that runs it in the foreground."""
    program, path = PROXIES[name][0], directory / f"{name}.conf"
    executable = program_at(program) or program
    if program == "haproxy":
        path.write_text(text)
        return executable, "-db", "-f", str(path)
    # By default, these are in directories that only root may write to.
    kinds = "client_body", "proxy", "fastcgi", "uwsgi", "scgi"
    folders = "".join(f"{it}_temp_path {directory / it};\n" for it in kinds)
    path.write_text(text.replace("http {", f"http {{\naccess_log off;\n{folders}"))
    # A single process leaves no workers behind when it is killed.
    settings = f"daemon off; master_process off; pid {directory / 'nginx.pid'};"
    return executable, "-c", str(path), "-e", "stderr", "-g", settings
