"""
Runs a script as if the machine had this many bytes of memory.

    python -m tests.tools.with_memory BYTES SCRIPT [ARGUMENT ...]

Nothing enforces that limit, since a cgroup would need privileges.
"""

import os
import runpy
import sys

if __name__ == "__main__":
    sysconf = os.sysconf
    pages = int(sys.argv[1]) // sysconf("SC_PAGE_SIZE")
    os.sysconf = lambda name: pages if name == "SC_PHYS_PAGES" else sysconf(name)
    del sys.argv[:2]
    runpy.run_path(sys.argv[0], run_name="__main__")
