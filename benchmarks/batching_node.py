"""An ordinary node, except that etcd's writes share log entries."""

from __future__ import annotations

from attrs import evolve

from hraftd.__main__ import main
from hraftd.common import tuning

if __name__ == "__main__":
    # The node's modules have not been imported yet, so they all get this value.
    tuning.DEFAULT_TUNING = evolve(tuning.DEFAULT_TUNING, etcd_batches=True)
    main()
