"""
A program to supervise: ``job.py DIRECTORY [FEATURE ...]``.

It records each event as a file, and runs until the test lets it finish. Features:

``stubborn``   record SIGTERM, but keep running
``child``      start a child process
``daemon``     start a stubborn process that double-forks into a session of its own
``exclusive``  record ``overlap`` if any process of an earlier run is still alive
``read``       record a line from the standard input
"""

import os
import signal
import subprocess
import sys
import time

directory, *features = sys.argv[1:]


def record(kind: str, details: object = "") -> None:
    path = os.path.join(directory, f"{time.monotonic_ns():020}-{os.getpid()}")
    with open(path, "w", encoding="utf-8") as file:
        file.write(str(details))
    os.rename(path, f"{path}.{kind}")


def count(kind: str) -> int:
    return sum(name.endswith(f".{kind}") for name in os.listdir(directory))


def wait_until(condition) -> None:
    give_up = time.monotonic() + 120
    while not condition() and time.monotonic() < give_up:
        time.sleep(0.01)


def record_signal(number: int, _: object) -> None:
    record("signal", signal.Signals(number).name)


def start_daemon() -> None:
    if os.fork() == 0:
        os.setsid()
        if os.fork() == 0:
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            record("pid", os.getpid())
            wait_until(lambda: False)
        os._exit(0)
    os.wait()


if "exclusive" in features:
    import fcntl

    # The kernel releases this when the last process that has inherited it is gone.
    witness = os.open(os.path.join(directory, "witness"), os.O_CREAT | os.O_RDWR)
    try:
        fcntl.flock(witness, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        record("overlap")
if "stubborn" in features:
    for name in ("SIGTERM", "SIGINT", "SIGHUP", "SIGUSR1"):
        if hasattr(signal, name):
            signal.signal(getattr(signal, name), record_signal)
expected = count("pid") + 1 + ("child" in features) + ("daemon" in features)
record("pid", os.getpid())
if "leaf" in features:
    wait_until(lambda: False)
if "child" in features:
    subprocess.Popen([sys.executable, "-S", __file__, directory, "leaf"])
if "daemon" in features:
    start_daemon()
wait_until(lambda: count("pid") >= expected)
finish = os.path.join(directory, f"finish-{count('start') + 1}")
record("parent", os.getppid())
record("token", os.environ.get("HRAFTD_FENCING_TOKEN"))
record("start", os.environ.get("DB_HOST"))
if "read" in features:
    record("read", input())
wait_until(lambda: os.path.exists(finish))
sys.exit(7)
