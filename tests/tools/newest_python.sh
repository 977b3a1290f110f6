#!/bin/bash
# Runs the quick and medium tests, and trial, on the newest version of Python:
# tests/tools/newest_python.sh [PYTEST ARGUMENT ...]
#
# The first run sets up build/newest, with the Python on the PATH or else with one from
# conda-forge.
set -euo pipefail
cd "$(dirname "$0")/../.."
version=3.15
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
    # Only the modules that the tests import need to be compiled.
    "$where/venv/bin/pip" install -q --no-compile -e ".[test]"
}

# Install again whenever the dependencies may have changed.
cmp -s setup.py "$where/installed" || { install; cp setup.py "$where/installed"; }
"$where/venv/bin/python" -m pytest -p no:cacheprovider -m "not slow" "$@"
"$where/venv/bin/trial" --reporter=summary tests
