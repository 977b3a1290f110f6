"""Finds the options of ``hraftd`` in texts that ``hraftd-etcd`` may show."""

import re

from hraftd.cli.etcd import flags
from hraftd.cli.node.usage import NodeUsage

OPTION = re.compile(r"(?<![\w-])--([a-z][a-z-]*[a-z])(?![\w*-])")

#: The options of a node that ``hraftd-etcd`` lacks.
NATIVE_ONLY = {name.rstrip("=") for name in NodeUsage().longOpt} - flags.ALL - {"help"}


def native_options_in(text: str) -> set[str]:
    return NATIVE_ONLY.intersection(OPTION.findall(text))
