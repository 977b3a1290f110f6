"""hraftd gives the same responses as etcd."""

import json

import pytest

from tests.etcd_api import WithNode
from tests.etcd_api.comparison import EVERYTHING, REQUESTS, WAIT, comparable, recorded

pytestmark = pytest.mark.medium


class ComparisonTests(WithNode):
    def test_responses_match_those_recorded_from_etcd(self) -> None:
        """Only IDs, terms and revision numbers may differ."""
        stream = self.watch(**EVERYTHING["create_request"])
        answers = []
        for request in REQUESTS:
            if request == WAIT:
                self.clock.pump([0.1] * 50)
                continue
            answer = self.ask(request[0], **request[1])
            answers.append((answer.code, answer.json))
        events = [
            event
            for line in stream.text.splitlines()
            for event in json.loads(line)["result"].get("events", [])
        ]
        asked = [*(request for request in REQUESTS if request != WAIT), EVERYTHING]
        ours = comparable(answers, events)
        for request, answer, theirs in zip(asked, ours, recorded(), strict=True):
            assert answer == theirs, request
