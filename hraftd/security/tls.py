"""
TLS between a connection and its protocol.

A :class:`TlsLayer` is the protocol of a transport, and the transport of another
protocol. It encrypts with Python's own ``ssl``. With Twisted's TLS, which rests on
pyOpenSSL, a node answers half as many local reads (18,000 a second instead of 35,000 on
two cores). Nor does that work where a process may have no memory that is both writable
and executable, as under the systemd unit in ``conf/``.

The protocol above is connected as soon as the client is, before the handshake. So its
own timeouts and limits hold for clients that never finish one.
"""

from __future__ import annotations

import socket
import ssl
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from attrs import frozen
from twisted.internet import protocol
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import (
    IConsumer,
    IPushProducer,
    ISSLTransport,
    IStreamClientEndpoint,
    ISystemHandle,
    ITCPTransport,
)
from twisted.python.failure import Failure
from zope.interface import alsoProvides, implementer

from hraftd.common.reactor_patches import after_others, send_at_once

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import (
        IAddress,
        IProtocol,
        IProtocolFactory,
        IReactorTime,
    )

    from hraftd.security.fairness import TimeSlicer

#: The first byte of a TLS connection. HTTP begins with a letter, and AMP with a zero.
_HANDSHAKE = 0x16

#: The first byte of a server that speaks TLS, but refuses the client at once.
_ALERT = 0x15

#: Bytes of the largest TLS record.
_RECORD_BYTES = 16 * 1024

_QUICK_ACK: int | None = getattr(socket, "TCP_QUICKACK", None)

#: OpenSSL's numbers for certificates that are not yet valid, or no longer.
_WRONG_TIME = (9, 10)

#: What OpenSSL says of some mistakes that people make, in other words.
_REASONS = {
    "TLSV1_ALERT_UNKNOWN_CA": "the other side does not trust the authority of our "
    "certificate",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "the other side wants a certificate",
    "SSLV3_ALERT_BAD_CERTIFICATE": "the other side refuses our certificate",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "our certificate has expired",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "it has shown no certificate",
    "UNSUPPORTED_PROTOCOL": "it speaks only versions of TLS before 1.2",
}


class NotEncrypted(ssl.SSLError):
    def __init__(self) -> None:
        super().__init__(0, "the server does not speak TLS")


class HungUp(NotEncrypted):
    """
    The server has closed the connection without a word.

    One that does not speak TLS may do so, and also a proxy whose servers are down.
    """


def reason_of(error: ssl.SSLError) -> str:
    """Return why TLS has failed, as the end of a sentence."""
    if verify_message := getattr(error, "verify_message", ""):
        is_time = getattr(error, "verify_code", 0) in _WRONG_TIME
        by_clock = ", by the clock here" if is_time else ""
        return f"certificate verify failed: {verify_message}{by_clock}"
    # An error of our own has none.
    reason = getattr(error, "reason", None) or ""
    return _REASONS.get(reason) or reason.replace("_", " ").lower() or str(error)


@implementer(ISSLTransport, IConsumer, IPushProducer)
class TlsLayer(protocol.Protocol):
    """
    One connection with TLS.

    What it leaves to the transport below has a method here. With ``__getattr__`` Python
    would take longer to find every attribute, and a node to answer each read.
    """

    transport: Any

    def __init__(
        self,
        above: Any,
        context: ssl.SSLContext,
        *,
        server_name: str | None = None,
        owner: str | None = None,
        accepts_plain: bool = False,
        answer_to_plain: bytes = b"",
        failed: Callable[[str, str], object] | None = None,
        time_slicer: TimeSlicer | None = None,
    ) -> None:
        """
        Put TLS below a protocol.

        :param server_name: the name that the server's certificate must have; ``None``
            at the server itself.
        :param owner: the DNS name that a client's certificate must have.
        :param accepts_plain: whether a client may also speak without TLS. This layer
            then removes itself.
        :param answer_to_plain: what the server answers to one that must not.
        :param failed: called with the client's host and a reason if a client does not
            get through the handshake.
        :param time_slicer: says when to go on with the handshake; ``None`` for at once.
        """
        self.connected = 0
        #: Whether the protocol has closed the connection.
        self.disconnecting = False
        #: Whether the handshake is complete.
        self._is_ready = False
        #: Whether the first byte has arrived.
        self._has_begun = False
        #: Whether :meth:`loseConnection` waits for a producer.
        self._is_producing = False
        #: Whether the end of the connection was announced, after which nothing is sent.
        self._is_over = False
        self.above = above
        self._server_name = server_name
        self._owner = owner
        self._accepts_plain = accepts_plain
        self._answer_to_plain = answer_to_plain
        self._failed = failed
        self._time_slicer = time_slicer
        self._received, self._to_send = ssl.MemoryBIO(), ssl.MemoryBIO()
        #: ``None`` after the end of the connection.
        self._tls: Any = context.wrap_bio(
            self._received,
            self._to_send,
            server_side=server_name is None,
            server_hostname=server_name,
        )
        #: What :attr:`_tls` calls to read and to write. The way through it would cost
        #: the answer to a read 1,000 of its 40,000 instructions.
        self._records: Any = getattr(self._tls, "_sslobj", self._tls)
        #: What the protocol has written before the end of the handshake.
        self._early: list[bytes] = []
        #: At a client, fires with the protocol after the handshake.
        self.ready: Deferred[Any] = Deferred()
        self._error: Exception | None = None

    # What the transport calls.

    def makeConnection(self, transport: Any) -> None:
        """Begin the handshake at a client; wait for it at a server."""
        self.transport = transport
        self.connected = 1
        if ISystemHandle.providedBy(transport):
            alsoProvides(self, ISystemHandle)
        if self._server_name is None:
            self.above.makeConnection(self)
        else:
            self._shake_hands()

    def dataReceived(self, data: bytes) -> None:
        """Decrypt, and pass on what is complete."""
        self._received.write(data)
        if self._is_ready:
            self._read_on()
            return
        has_begun = self._has_begun
        if not (has_begun or self._begin(data)):
            return
        if self._time_slicer is None:
            self._go_on()
        elif self._time_slicer.has_time():
            self._go_on()
            self._time_slicer.done()
        else:
            # What arrives meanwhile stays with the system, as it has no limit here.
            self.transport.pauseProducing()
            # For one that has begun, little is left to do.
            self._time_slicer.add(self._take_turn, self.transport, first=has_begun)

    def _read_on(self) -> None:
        """Decrypt all records that are complete, and pass them on."""
        while self.connected and not self.disconnecting:
            try:
                text = self._records.read(_RECORD_BYTES)
            except ssl.SSLWantReadError:
                # TLS may have something to answer, such as a new key.
                self._flush()
                return
            except ssl.SSLError as error:
                self._end(error)
                return
            if not text:
                # The other side sends nothing more, and may wait for our goodbye.
                self._say_goodbye()
                self.loseConnection()
                return
            self.above.dataReceived(text)
            if len(text) < _RECORD_BYTES and not self._received.pending:
                return

    def connectionLost(self, reason: Failure = protocol.connectionDone) -> None:
        """Tell the protocol, or whoever waits for it."""
        self.connected = 0
        above, self.above = self.above, None
        # The error knows this layer by its traceback. Cycles would stay in memory until
        # Python looks for them, which it seldom does.
        error, self._error = self._error, None
        if error is not None:
            reason = Failure(error)
        if self._server_name is None or self._is_ready:
            # Without an end in TLS, somebody may have cut the connection. Whoever reads
            # from it must know by itself whether all has arrived, as HTTP and AMP do.
            above.connectionLost(reason)
        elif not self.ready.called:
            if not self._has_begun and reason.check(ConnectionDone, ConnectionLost):
                reason = Failure(HungUp())
            self.ready.errback(reason)
        # Whoever still knows this layer needs nothing of it that takes much memory.
        self._is_over = True
        self._tls = self._records = None
        self._received, self._to_send = ssl.MemoryBIO(), ssl.MemoryBIO()

    # The handshake.

    def _begin(self, data: bytes) -> bool:
        """Return whether the other side speaks TLS; else do what is to be done then."""
        self._has_begun = True
        if self._server_name is None:
            if data[0] != _HANDSHAKE:
                self._refuse_plain(data)
                return False
        elif data[0] not in (_HANDSHAKE, _ALERT):
            self._end(NotEncrypted())
            return False
        return True

    def _take_turn(self) -> None:
        if self.connected and not self.disconnecting:
            self.transport.resumeProducing()
            self._go_on()

    def _go_on(self) -> None:
        """Go on with the handshake, and read what has come behind it."""
        if self._shake_hands():
            self._read_on()

    def _refuse_plain(self, data: bytes) -> None:
        if self._accepts_plain:
            above = self.above
            self.transport.protocol = above
            above.transport = self.transport
            above.dataReceived(data)
            return
        self._report("it speaks without TLS")
        self.transport.write(self._answer_to_plain)
        self.transport.loseConnection()

    def _shake_hands(self) -> bool:
        """Go on with the handshake; return whether it is complete."""
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
            return False
        except ssl.SSLError as error:
            self._end(error)
            return False
        if self._owner is not None and self._owner not in self._names():
            self._end(
                ssl.SSLError(
                    0, f"its certificate is not for {self._owner}, so it is no peer"
                )
            )
            return False
        self._is_ready = True
        self._flush()
        if self._server_name is not None:
            self.above.makeConnection(self)
            self.ready.callback(self.above)
        elif not self._received.pending:
            self._acknowledge()
        early, self._early = self._early, []
        for data in early:
            self.write(data)
        return True

    def _acknowledge(self) -> None:
        """
        Have TCP acknowledge the end of the handshake now, on Linux.

        The server has nothing to answer to that, so TCP would wait 40 ms for it. Until
        then, a client that does not turn off Nagle's algorithm holds back its request.
        """
        if _QUICK_ACK is not None and ISystemHandle.providedBy(self.transport):
            with suppress(OSError):
                handle: Any = self.transport.getHandle()
                handle.setsockopt(socket.IPPROTO_TCP, _QUICK_ACK, 1)

    def _names(self) -> Iterable[str]:
        certificate: Any = self._tls.getpeercert() or {}
        return [
            name
            for kind, name in certificate.get("subjectAltName", ())
            if kind == "DNS"
        ]

    def _end(self, error: ssl.SSLError) -> None:
        """Close the connection after an error of TLS, and tell the other side."""
        self._error = error
        if not self._is_ready:
            self._report(reason_of(error))
        self._flush()
        self.disconnecting = self._is_over = True
        self.transport.loseConnection()

    def _report(self, reason: str) -> None:
        if self._failed is not None:
            self._failed(str(getattr(self.transport.getPeer(), "host", "")), reason)

    def _flush(self) -> None:
        if self._to_send.pending:
            self.transport.write(self._to_send.read())

    # What the protocol calls.

    def _encrypt(self, data: bytes) -> None:
        """Add to what is to be sent, unless the end was announced."""
        if self._is_over or not data:
            return
        try:
            done = self._records.write(data)
            if done < len(data):
                rest = memoryview(data)
                while done < len(data):
                    done += self._records.write(rest[done:])
        except ssl.SSLError as error:
            self._end(error)

    def write(self, data: bytes) -> None:
        if not self._is_ready:
            self._early.append(data)
            return
        self._encrypt(data)
        self._flush()

    def writeSequence(self, parts: Iterable[bytes]) -> None:
        self.write(b"".join(parts))

    def send_at_once(self, data: bytes) -> None:
        """Encrypt, and send when the others that wait now were served."""
        if not self._is_ready:
            self._early.append(data)
            return
        self._encrypt(data)
        if len(data) > _RECORD_BYTES:
            self._send()
        else:
            after_others(self._send)

    def _send(self) -> None:
        """Send what is encrypted, unless something has sent that meanwhile."""
        if records := self._to_send.read():
            send_at_once(self.transport, records)

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        """Have the producer paused while the transport's buffer is full."""
        self._is_producing = True
        self.transport.registerProducer(producer, streaming)

    def unregisterProducer(self) -> None:
        """Forget the producer; close now if the protocol wanted to."""
        self._is_producing = False
        if self.disconnecting:
            self._say_goodbye()
        self.transport.unregisterProducer()

    def loseConnection(self) -> None:
        """Close the connection when everything is sent."""
        if self.connected and not self.disconnecting:
            self.disconnecting = True
            if not self._is_producing:
                self._say_goodbye()
            self.transport.loseConnection()

    def _say_goodbye(self) -> None:
        if self._is_ready and not self._is_over:
            self._is_over = True
            # The other side has not said goodbye yet, and need not.
            with suppress(ssl.SSLError):
                self._tls.unwrap()
            self._flush()

    def abortConnection(self) -> None:
        self.disconnecting = True
        self.transport.abortConnection()

    def loseWriteConnection(self) -> None:
        """Close the connection, as TLS knows no half-closed ones."""
        self.loseConnection()

    def getHandle(self) -> Any:
        return self.transport.getHandle()

    def getHost(self) -> Any:
        return self.transport.getHost()

    def getPeer(self) -> Any:
        return self.transport.getPeer()

    def pauseProducing(self) -> None:
        self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        self.transport.resumeProducing()

    def stopProducing(self) -> None:
        self.transport.stopProducing()

    def setTcpNoDelay(self, enabled: bool) -> None:
        """
        Set that option, unless the connection is one within the machine.

        A transport with TLS has this method by its interface, even over another one
        that is not TCP.
        """
        if ITCPTransport.providedBy(self.transport):
            self.transport.setTcpNoDelay(enabled)

    def setTcpKeepAlive(self, enabled: bool) -> None:
        if ITCPTransport.providedBy(self.transport):
            self.transport.setTcpKeepAlive(enabled)

    def getTcpNoDelay(self) -> bool:
        return ITCPTransport.providedBy(self.transport) and bool(
            self.transport.getTcpNoDelay()
        )

    def getTcpKeepAlive(self) -> bool:
        return ITCPTransport.providedBy(self.transport) and bool(
            self.transport.getTcpKeepAlive()
        )

    def getPeerCertificate(self) -> object:
        return None if self._tls is None else self._tls.getpeercert()

    @property
    def bufferSize(self) -> int:
        return int(self.transport.bufferSize)

    @bufferSize.setter
    def bufferSize(self, size: int) -> None:
        self.transport.bufferSize = size


class TlsFactory(protocol.Factory):
    """Puts TLS below all connections of another factory."""

    noisy = False

    def __init__(
        self, above: Any, context: Callable[[], ssl.SSLContext], **options: Any
    ) -> None:
        """Take what returns the next connection's context, and options of a layer."""
        self._above = above
        self._context = context
        self._options = options

    def buildProtocol(self, addr: IAddress | None) -> TlsLayer | None:
        above = self._above.buildProtocol(addr)
        if above is None:
            return None
        return TlsLayer(above, self._context(), **self._options)

    def logPrefix(self) -> str:
        return str(self._above.logPrefix())

    def doStart(self) -> None:
        self._above.doStart()

    def doStop(self) -> None:
        self._above.doStop()


@implementer(IStreamClientEndpoint)
@frozen
class TlsClientEndpoint:
    """Connects through another endpoint, and speaks TLS there."""

    endpoint: IStreamClientEndpoint
    context: ssl.SSLContext
    #: The name or IP address that the server's certificate must have.
    server_name: str
    #: For the timeout of the handshake, in seconds.
    clock: IReactorTime
    timeout: float

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        """
        See :class:`twisted.internet.interfaces.IStreamClientEndpoint`.

        :return: fires after the handshake; fails with :exc:`ssl.SSLError`, such as
            :exc:`ssl.SSLCertVerificationError` or :exc:`NotEncrypted`. Cancelling
            closes the connection.
        """
        return Deferred.fromCoroutine(self._connect(protocolFactory))

    async def _connect(self, above: Any) -> Any:
        # Twisted would log a line for the begin and the end of each connection.
        above.noisy = False
        factory = TlsFactory(above, lambda: self.context, server_name=self.server_name)
        layer: Any = await self.endpoint.connect(factory)
        try:
            return await layer.ready.addTimeout(self.timeout, self.clock)
        except Exception:
            # Somebody has cancelled this, or it took too long.
            layer.abortConnection()
            raise
