#!/bin/bash
# Runs tests on Python for Windows, under Wine: tests/tools/windows.sh [PYTEST ARGUMENT ...]
#
# The first run sets up build/windows with conda-forge's Python for Windows and the same
# packages that a Windows user gets. Wine is not Windows, but hraftd, Python, SQLite and
# OpenSSL are the same files. This needs micromamba, and Debian's wine, wine64 and
# binutils-mingw-w64-x86-64.
set -euo pipefail
cd "$(dirname "$0")/../.."
where=$PWD/build/windows
# Raise this to 3.15, and drop --ignore-requires-python, once that build can be tested.
version=3.14
PATH=$PWD/venv/bin:$PATH
export WINEPREFIX=$where/prefix WINEDEBUG=-all
# Wine would ask this driver for the volume's serial number in every os.stat(), which
# doubles the cost of that call.
export WINEDLLOVERRIDES=mountmgr.sys=d

# Python for Windows needs pipes for its standard streams.
python() {
    echo | wine "$where/python/python.exe" "$@" 2>&1 | cat
    return "${PIPESTATUS[1]}"
}

install() {
    rm -rf "$where"
    mkdir -p "$where"
    micromamba create -q -y --platform win-64 -p "$where/python" -c conda-forge \
        "python=$version"

    pip wheel -q --no-deps -w "$where" .
    # pip would compile the modules for its own version of Python.
    pip install -q --no-compile --target "$where/site" --ignore-requires-python \
        --platform win_amd64 --python-version "$version" --implementation cp \
        --abi "cp${version/./}" --abi abi3 --abi none --only-binary=:all: \
        pip colorama "$(echo "$where"/hraftd-*.whl)[test]"

    # Wine 8 lacks the DLL from which Rust gets random bytes. This one forwards the call.
    printf '%s\n' EXPORTS 'ProcessPrng = advapi32.SystemFunction036' >"$where/random.def"
    x86_64-w64-mingw32-ld --shared --entry 0 "$where/random.def" \
        -o "$where/python/bcryptprimitives.dll"

    # Wine 8 lacks two Windows functions, which Python can do without.
    rm "$where/python/DLLs/_wmi.pyd"
    cat >"$where/site/sitecustomize.py" <<'END'
import _winapi

vars(_winapi).pop("CopyFile2", None)
END
    # The checkout takes precedence over the installed packages.
    printf '%s\n' DLLs Lib . "Z:${PWD//\//\\}" ../site 'import site' \
        >"$where/python/python${version/./}._pth"
    # Create the command launchers, as pip would on Windows.
    python -c "
import sys
from pathlib import Path
from pip._vendor.distlib.scripts import ScriptMaker

maker = ScriptMaker(None, str(Path(sys.executable).parent))
maker.variants = {''}
maker.make('hraftd = hraftd.__main__:main')
maker.make('twistd = twisted.scripts.twistd:run')"
}

# Install again whenever the dependencies may have changed.
cmp -s setup.py "$where/installed" || { install; cp setup.py "$where/installed"; }
python -m pytest -p no:cacheprovider "$@"
