"""The stream of an election's leaders."""

from __future__ import annotations

from hraftd.etcd_api.grpc import messages
from hraftd.etcd_api.grpc.calls import Call, GrpcRequest, convert
from hraftd.etcd_api.locks import Named


class ObserveCall(Call, kw_only=True):
    """A call that has one request, and any number of responses."""

    is_endless = True

    async def answer(self, request: GrpcRequest) -> None:
        await self.admit(request)
        if self.leader is not None:
            self.leader.add(self)
        fields = convert(await self.decode_in_steps(request), Named)
        self.api.check_member(fields)
        await self.api.locks.observe(request, fields, self._send_leader)

    def _send_leader(self, text: str, revision: int) -> None:
        header = messages.encode_header(self.api.backend.header(revision))
        self.send(header + messages.encode(self.method.response, text))
