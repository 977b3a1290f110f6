"""Imports etcd's API on first use, because it is slow and many nodes never need it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.common.etcd_version import DEFAULT_ETCD_VERSION

if TYPE_CHECKING:
    from hraftd.node.etcd_api.api import EtcdAPI, GrpcServer
    from hraftd.node.web.context import SiteContext


def load_etcd_api(context: SiteContext, version: str = DEFAULT_ETCD_VERSION) -> EtcdAPI:
    """Create a site's etcd API, which reports a version of etcd."""
    from hraftd.node.etcd_api.api import EtcdAPI

    return EtcdAPI(context, _load_grpc, version)


def _load_grpc(api: EtcdAPI, context: SiteContext) -> GrpcServer:
    # JSON clients do not need protobuf, which is the slowest part.
    from hraftd.node.etcd_api.grpc.service import GrpcService

    return GrpcService(api, context)
