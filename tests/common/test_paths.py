"""Reading a file that people write."""

import pytest

from hraftd.common.paths import MAX_TEXT_FILE_BYTES, read_text_file


def test_text_file_is_read_whole_or_refused_but_never_cut_off(tmp_path):
    path = tmp_path / "file"
    path.write_bytes(bytes(MAX_TEXT_FILE_BYTES))
    assert len(read_text_file(path)) == MAX_TEXT_FILE_BYTES
    path.write_bytes(bytes(MAX_TEXT_FILE_BYTES + 1))
    with pytest.raises(OSError, match="larger than 8 MiB") as refused:
        read_text_file(path)
    assert refused.value.filename == str(path)
