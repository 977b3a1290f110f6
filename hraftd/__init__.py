"""
Raft on Twisted: a replicated key-value store.

``from hraftd import Client`` gives :class:`hraftd.client.blocking.Client`.

PYTEST_DONT_REWRITE: this marker turns off pytest's assertion rewriting for this module.
hraftd includes a pytest plugin, so pytest would otherwise try to rewrite the module,
and would warn whenever a program has imported hraftd before calling ``pytest.main``.
"""

__version__ = "1.0.0.dev0"

# Every command imports this module, so it loads neither the client nor even "typing".
TYPE_CHECKING = False
if TYPE_CHECKING:
    from hraftd.client.blocking import Client as Client
else:

    def __getattr__(name: str) -> object:
        if name != "Client":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from hraftd.client.blocking import Client

        return Client
