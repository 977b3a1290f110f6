"""An alias for :class:`hraftd.peers.inbound.PeerFactory`."""

from hraftd.peers.inbound import PeerFactory

__all__ = ["PeerFactory"]
