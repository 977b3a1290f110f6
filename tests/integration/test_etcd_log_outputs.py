"""``hraftd-etcd`` writes its log to several destinations."""

import json
import subprocess
import sys

import pytest

from tests.integration.etcd_command import (
    COMMAND,
    READY,
    EtcdCommandCluster,
    cluster,
    until_logged,
)
from tests.tools.processes import until

__all__ = ["cluster"]

pytestmark = pytest.mark.release


def test_log_goes_to_each_output(cluster: EtcdCommandCluster) -> None:
    files = [cluster.directory / name for name in ("one.log", "two.log")]
    flag = f"--log-outputs={files[0]},stderr,{files[1]}"
    node = cluster.start("a", flag, "--log-format=json", members="a", scheme="http")
    until_logged(READY, node)
    until(lambda: all(READY in file.read_text() for file in files), "both files")
    for text in node.log, files[0].read_text():
        # The last line may be incomplete.
        assert {json.loads(line)["level"] for line in text.split("\n")[:-1]} == {"info"}


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ([*COMMAND, "--log-outputs=missing/log"], "cannot open the log"),
        ([sys.executable, "-m", "hraftd", "--unknown"], "not recognized"),
    ],
)
def test_refusal_before_the_log_is_open_is_json(line, reason, tmp_path) -> None:
    line = [*line, "--log-format=json"]
    done = subprocess.run(line, cwd=tmp_path, capture_output=True, check=False)
    assert (done.returncode, reason in json.loads(done.stderr)["msg"]) == (1, True)
