import multiprocessing

from hraftd import Client
from hraftd.testing.store import TemporaryStore

# Each parallel worker then imports this module, and so gets a store of its own.
multiprocessing.set_start_method("spawn", force=True)

STORE = TemporaryStore().__enter__()  # Runs until the tests exit.

with Client(STORE.endpoint) as client:
    client.set("site/secret_key", "only for tests")  # Any keys that settings.py reads.

from .settings import *  # noqa: E402, F403
