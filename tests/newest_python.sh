#!/bin/bash
# Runs the tests of edits to replicated classes on the newest version of Python:
# tests/newest_python.sh [PYTEST ARGUMENT ...]
#
# Those checks depend on annotations, syntax trees and record classes, all of which change
# with Python. The first run sets up build/newest, with the Python on the PATH or else
# with one from conda-forge.
set -euo pipefail
cd "$(dirname "$0")/.."
version=3.14
where=$PWD/build/newest

install() {
    rm -rf "$where"
    local python=python$version
    # A version manager may provide a command that only reports an error.
    if ! "$python" -c "import ensurepip" 2>/dev/null; then
        if ! command -v micromamba >/dev/null; then
            echo "skipped: install python$version or micromamba"
            exit 0
        fi
        micromamba create -q -y -p "$where/python" -c conda-forge "python=$version"
        python=$where/python/bin/python
    fi
    "$python" -m venv "$where/venv"
    # The checkout takes precedence over the installed package. Only the few modules that
    # these tests import need to be compiled.
    "$where/venv/bin/pip" install -q --no-compile ".[test]"
}

# Install again whenever the dependencies may have changed.
cmp -s setup.py "$where/installed" || { install; cp setup.py "$where/installed"; }
"$where/venv/bin/python" -m pytest -p no:cacheprovider -m "not slow" \
    tests/replicated/edits \
    tests/replicated/test_{classes,datetimes,deliberate_changes,fingerprints,inlining}.py \
    tests/replicated/test_{inventories,properties,upgrade_check,upgrades,values}.py "$@"
