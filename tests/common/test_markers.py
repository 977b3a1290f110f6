"""The small files beside a node's database."""

from hraftd.common.markers import MarkerFile


def test_marker_is_set_and_removed(tmp_path):
    marker = MarkerFile(tmp_path, "outvoted")
    marker.try_to_set("cluster")
    assert marker.read() == b"cluster"
    marker.try_to_set(None)
    assert not marker.is_present()
