"""Peers with TLS: which servers get linked, and what the others are told."""

from typing import Any

import pytest
from attrs import frozen
from twisted.internet.protocol import Factory, Protocol
from twisted.logger import LogLevel

from hraftd.peers.inbound import HELLO_SECONDS
from hraftd.peers.link import HANDSHAKE_SECONDS
from hraftd.raft.messages import Call
from hraftd.security import contexts
from hraftd.security.certificates import new_authority, new_certificate
from hraftd.security.tls import TlsLayer
from tests.peers import CLUSTER, N2, N3, PeersTestCase, response_for, servers, vote
from tests.security.authority import CLIENT, SERVER, Authority

CA, KEY = new_authority()
CERTIFICATE = new_certificate(CA, KEY, []).pem


@frozen
class Security:
    """The part of a node's credentials that peers use."""

    pem: bytes = CERTIFICATE
    ca: bytes = CA
    insecure_too: bool = False

    @property
    def current(self) -> Security:
        return self

    @property
    def certificates(self) -> Security:
        return self

    @property
    def peers_in(self) -> Any:
        """Return a new context for incoming connections."""
        return contexts.for_inbound_peers(self.pem, self.ca)

    @property
    def peers_out(self) -> Any:
        """Return a new context for outgoing connections."""
        return contexts.for_outbound_peers(self.pem, self.ca)


class EncryptionTests(PeersTestCase):
    def dial(self, caller: Security | None, called: Security | None) -> list[str]:
        """Try to connect briefly, close the link, and return the logged lines."""
        raft_server, factory = self.serve(security=called)
        links = self.links(*servers(n2=12002), security=caller)
        self.network.advance(1)
        self.is_linked = links.is_linked("n2")
        if self.is_linked:
            answer = links.call(Call("n2", vote()))
            self.network.settle()
            assert self.successResultOf(answer) == response_for(vote())
        assert bool(raft_server.requests) == self.is_linked
        self.encrypted = [
            isinstance(peer.transport, TlsLayer) for peer in factory._peers
        ]
        lines = self.logged()
        self.end(links)
        return lines

    def test_all_bytes_are_encrypted_when_both_sides_use_tls(self) -> None:
        assert self.dial(Security(), Security()) == [
            "connected to n2 at 127.0.0.1:12002"
        ]
        assert self.is_linked
        assert self.encrypted == [True]
        assert len(self.network.connections) == 1

    @pytest.mark.medium
    def test_server_with_optional_tls_connects_to_tls_and_plaintext_peers(self) -> None:
        """It uses TLS whenever the other side supports it."""
        both = Security(insecure_too=True)
        for caller, called, encrypted in (
            (both, both, True),
            (both, Security(), True),
            (Security(), both, True),
            (None, both, False),
            (both, None, False),
        ):
            lines = self.dial(caller, called)
            assert self.is_linked, (caller, called, lines)
            assert self.encrypted == [encrypted]
            told = any("because that node has not enabled it" in line for line in lines)
            assert told == (called is None)

    def test_tls_mismatch_prevents_a_connection_and_both_sides_log_the_fix(
        self,
    ) -> None:
        lines = self.dial(Security(), None)
        assert not self.is_linked
        assert (
            "no connection to n2: the server at 127.0.0.1:12002 did not respond "
            "with TLS; if "
            "it is running without --secure, restart it with that option" in lines
        )
        assert any(
            "uses TLS; start this node with --secure too" in line for line in lines
        )
        lines = self.dial(None, Security())
        assert not self.is_linked
        assert (
            "no connection to n2: the server at 127.0.0.1:12002 rejected the "
            "connection: this port speaks TLS; "
            "start your node with --secure" in lines
        )
        assert any(
            "TLS handshake: the client connected without TLS" in line for line in lines
        )

    @pytest.mark.medium
    def test_invalid_certificates_are_refused(self) -> None:
        """It must be valid, from the same authority, and issued to a node."""
        own = Authority()
        node = Security(own.issue(), own.pem)
        self.dial(node, node)
        assert self.is_linked
        between = Authority("between", by=own)
        self.dial(node, Security(between.issue() + between.pem, own.pem))
        assert self.is_linked
        # A company's intermediate authority is enough, without the root that signed it.
        issuing = Security(between.issue(), between.pem)
        self.dial(issuing, issuing)
        assert self.is_linked
        stranger = Authority()
        for pem, reason in (
            (stranger.issue(), "certificate verify failed: "),
            (
                own.issue(days=-1),
                "certificate has expired, according to the local clock",
            ),
            (own.issue(uses=CLIENT), "unsuitable certificate purpose"),
            (own.issue(["localhost"]), "Hostname mismatch"),
        ):
            lines = self.dial(node, Security(pem, own.pem))
            assert not self.is_linked
            assert any("TLS failed with" in line and reason in line for line in lines)
        for pem, reason in (
            (stranger.issue(), "certificate verify failed: "),
            (own.issue(days=-1), "certificate has expired"),
            (own.issue(uses=SERVER), "unsuitable certificate purpose"),
            (
                own.issue(["localhost"]),
                "node.hraftd, so the client is not a cluster node",
            ),
            # With the right certificate it could be linked without TLS.
            (stranger.issue(), "certificate verify failed: "),
        ):
            lines = self.dial(
                Security(pem, own.pem, insecure_too=True),
                Security(node.pem, own.pem, insecure_too=True),
            )
            assert not self.is_linked
            assert any(
                "failed the TLS handshake" in line and reason in line for line in lines
            )

    def test_both_sides_give_up_on_a_stalled_handshake(self) -> None:
        _, factory = self.serve(security=Security())
        client = Protocol()
        connection = self.network.join(client, N2)
        client.transport.write(b"\x16\x03\x01\x02\x00\x01")
        self.network.advance(HELLO_SECONDS + 0.1, 0.5)
        assert connection.is_closed
        (line,) = self.logged()
        assert "did not send Hello within 10 s" in line
        assert not factory._peers

        links = self.links(security=Security(insecure_too=True))
        self.network.sites[N3] = Factory.forProtocol(Protocol)
        links.configure(CLUSTER, servers(n3=12003))
        self.network.advance(HANDSHAKE_SECONDS + 0.1)
        (line,) = self.logged(LogLevel.warn)
        assert "no server is responding at 127.0.0.1:12003 (timed out)" in line
        self.end(links)
