"""The room that is reserved for a response, compared with the real response."""

from itertools import product

import msgspec
import pytest

from hraftd.node.etcd_api.response_sizes import etcd_size
from hraftd.node.kv.etcd.requests import Txn
from tests.etcd_api import WithNode, b64, kv

pytestmark = pytest.mark.medium

VALUE = "v" * 3000

#: An estimate leaves out the header and the names of fields.
MARGIN = 1500

SPANS = [{"key": b64("a")}, {"key": b64("k"), "range_end": b64("l")}]


class EstimateTests(WithNode):
    def fill(self):
        for key in "a", "k1", "k2", "k3":
            answer = self.ask("kv/put", **kv(key, VALUE))
        return int(answer.json["header"]["revision"])

    def sizes_of(self, **operation):
        """Return the estimated and the real size of a transaction's response."""
        fields = {"success": [operation]}
        estimate = etcd_size(self.node.store, msgspec.convert(fields, Txn))
        answer = self.ask("kv/txn", **fields)
        assert answer.code == 200
        return estimate, len(answer.body)

    def test_estimate_of_a_current_range_is_close(self):
        self.fill()
        options = [{}, {"limit": 2}, {"count_only": True}]
        ranges = [span | option for span, option in product(SPANS, options)]
        # The last key has the prefix that both ends share, but is not in the range.
        ranges.append({"key": b64("k0"), "range_end": b64("k3")})
        for fields in *ranges, SPANS[1] | {"keys_only": True}:
            estimate, real = self.sizes_of(request_range=fields)
            assert estimate == pytest.approx(real, abs=MARGIN), fields

    def test_estimate_of_a_write_is_close(self):
        writes = [("put", kv("a")), *(("delete_range", span) for span in SPANS)]
        for (kind, fields), prev_kv in product(writes, [False, True]):
            self.fill()
            operation = {f"request_{kind}": fields | {"prev_kv": prev_kv}}
            estimate, real = self.sizes_of(**operation)
            assert estimate == pytest.approx(real, abs=MARGIN), operation

    def test_estimate_covers_earlier_values_unless_they_are_only_counted(self):
        revision = self.fill()
        self.ask("kv/deleterange", key=b64("a"), range_end=b64("z"))
        for span in SPANS:
            past = span | {"revision": revision}
            estimate, real = self.sizes_of(request_range=past)
            assert estimate >= real > len(VALUE)
            estimate, _ = self.sizes_of(request_range=past | {"count_only": True})
            assert estimate == 0
