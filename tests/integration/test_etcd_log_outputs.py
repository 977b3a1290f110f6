"""``hraftd-etcd`` writes its log to several destinations."""

from __future__ import annotations

from tests.integration.test_etcd_command import (
    READY,
    Cluster,
    cluster,  # noqa: F401
    until_logged,
)
from tests.tools.processes import until


def test_log_goes_to_each_output(cluster: Cluster) -> None:  # noqa: F811
    files = [cluster.directory / name for name in ("one.log", "two.log")]
    flag = f"--log-outputs={files[0]},stderr,{files[1]}"
    until_logged(READY, cluster.start("a", flag, members="a", scheme="http"))
    until(lambda: all(READY in file.read_text() for file in files), "both files")
