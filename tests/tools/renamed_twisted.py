"""
Runs a module on a Twisted in which some names have been renamed throughout.

``python -m tests.tools.renamed_twisted NAME,... MODULE [ARGUMENT ...]`` shows what a
release of Twisted that changes those private names would do to hraftd.
"""

import re
import runpy
import sys
from importlib.machinery import SourceFileLoader
from typing import Any


def rename(names: list[str]) -> None:
    """Append a suffix to these names in each Twisted module that is imported later."""
    pattern = re.compile(rf"\b({'|'.join(names)})\b".encode())
    get_code = SourceFileLoader.get_code

    def get_renamed_code(loader: SourceFileLoader, module: str) -> Any:
        if module.startswith("twisted."):
            source, count = pattern.subn(rb"\1Renamed", loader.get_data(loader.path))
            if count:
                return compile(source, loader.path, "exec", dont_inherit=True)
        return get_code(loader, module)

    SourceFileLoader.get_code = get_renamed_code


if __name__ == "__main__":
    rename(sys.argv[1].split(","))
    del sys.argv[:2]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
