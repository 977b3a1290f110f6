"""
The users and roles of etcd's API that a released version has stored.

``make_accounts.py`` says how the data was made, and what is in it.
"""

import shutil
from pathlib import Path

import pytest

from tests.integration.etcd_users import log_in, send
from tests.released.make_accounts import running
from tests.tools.etcd_json import encoded

pytestmark = pytest.mark.slow

ARCHIVES = sorted(Path(__file__).parent.glob("*/accounts.zip"))


@pytest.mark.parametrize("directory", ["log", "snapshot"])
@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda archive: archive.parent.name)
def test_password_token_and_rights_are_kept(archive, directory, tmp_path):
    shutil.unpack_archive(archive, tmp_path)
    with running(tmp_path / directory) as port:

        def put(key, token):
            return send(port, "/v3/kv/put", encoded({"key": key}), token)[0]

        assert put("app/key", None) == 400
        for token in log_in(port, "app"), (tmp_path / "token").read_text():
            assert put("app/key", token) == put("later/key", token) == 200
            assert put("other/key", token) == 403
