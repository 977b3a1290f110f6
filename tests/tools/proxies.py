"""Runs the proxies with the complete configurations that the manual gives."""

from __future__ import annotations

import re
import shutil
from typing import TYPE_CHECKING

from tests.project.pages import blocks, text_of

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

PAGE = "docs/reference/proxies.rst"

#: By name: the program, the language of its block in the manual, and words in it.
PROXIES = {
    "haproxy-tcp": ("haproxy", "text", "mode tcp"),
    "haproxy-http": ("haproxy", "text", "mode http"),
    "nginx": ("nginx", "nginx", "upstream"),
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
    _, language, words = PROXIES[name]
    [text] = (it for it in blocks(text_of(PAGE), language) if words in it)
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
