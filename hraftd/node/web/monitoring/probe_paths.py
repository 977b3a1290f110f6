"""The paths of etcd's probes, which :mod:`hraftd.node.etcd_api.probes` serves."""

from __future__ import annotations

#: The checks of each probe. Each check also has a path of its own.
PROBE_CHECKS = {
    "/livez": ("serializable_read",),
    "/readyz": (
        "data_corruption",
        "serializable_read",
        "linearizable_read",
        "non_learner",
    ),
}
PROBE_PATHS = (
    *PROBE_CHECKS,
    *(f"{path}/{name}" for path, names in PROBE_CHECKS.items() for name in names),
)
RAW_PROBE_PATHS = frozenset(path.encode("ascii") for path in PROBE_PATHS)
