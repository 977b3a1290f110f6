"""The client's exceptions, and the error codes that they carry."""

import copy
import pickle

import pytest

from hraftd.client import Client, aio, blocking, errors

#: What some classes need besides the message.
ARGUMENTS = {
    errors.PreconditionFailed: (None,),
    errors.Refused: (400,),
    errors.NotAuthenticated: (401,),
    errors.NotAllowed: (403,),
    errors.Compacted: (7,),
}


@pytest.mark.parametrize("name", errors.__all__)
def test_every_error_takes_a_code_and_keeps_it_when_pickled(name: str) -> None:
    kind = getattr(errors, name)
    arguments = ("text", *ARGUMENTS.get(kind, ()))
    assert kind(*arguments).code is None
    loaded = pickle.loads(pickle.dumps(kind(*arguments, code="no_leader")))
    assert (type(loaded), str(loaded), loaded.code) == (kind, "text", "no_leader")


@pytest.mark.parametrize("status", [400, 401, 403])
def test_refusal_takes_a_code(status: int) -> None:
    assert errors.refusal("text", status).code is None
    assert errors.refusal("text", status, code="forbidden").code == "forbidden"


@pytest.mark.parametrize("kind", [Client, aio.Client, blocking.Client])
def test_misuse_of_a_client_is_explained(kind: type) -> None:
    for arguments in ("localhost", 11000), (("localhost:1", 11000),):
        with pytest.raises(TypeError, match="such as 'localhost:11000'"):
            kind(*arguments)
    with pytest.raises(TypeError, match=r"^Client\.__init__.*'port'"):
        kind(port=11000)
    client = kind()
    with pytest.raises(TypeError, match="create a client in each process"):
        pickle.dumps(client)
    assert vars(copy.copy(client)).items() >= vars(client).items()
