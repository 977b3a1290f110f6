"""
Correct ways to replicate, as edits that fit both model solutions.

They are applied after a mistake, and leave the lines that have it in force.
"""

from tests.course.mistakes import edited

_ANNOUNCE = """
class Server(Server):
    def on_vote_response(self, *arguments):
        had_won = self.role == "leader"
        super().on_vote_response(*arguments)
        if self.role == "leader" and not had_won:
            self.broadcast()
"""

_CONTINUE = """
class Server(Server):
    def on_append_response(self, peer, request, response):
        before = self.match_index.get(peer, 0)
        super().on_append_response(peer, request, response)
        if self.role == "leader" and self.match_index.get(peer, 0) > before:
            if self.term_at(self.next_index[peer]):
                self.replicate(peer)
"""

_SKIP_TERM = """while (
                self.match_index[peer] < self.next_index[peer] - 1
                and self.next_index[peer] <= request.prev_log_index
                and self.term_at(self.next_index[peer] - 1) == request.prev_log_term
            ):
                self.next_index[peer] -= 1
            self.replicate(peer)"""


def _with_heartbeats(source):
    """Send new entries, and retry after a no, only with the next heartbeat."""
    source = edited(source, "on_command", "self.broadcast()", "pass")
    source = edited(source, "on_append_response", "self.replicate(peer)", "pass")
    # The full solution announces a new leader only through its no-op.
    return source + _ANNOUNCE if "def on_compact" in source else source


def _one_entry(source):
    """Send one entry at a time, and the next as soon as that is confirmed."""
    return edited(source, "replicate", ":]),", ":][:1]),") + _CONTINUE


def _by_term(source):
    """After a no, skip all entries of the term that was refused."""
    return edited(source, "on_append_response", "self.replicate(peer)", _SKIP_TERM)


def _pipelined(source):
    """Count entries as sent at once, and return to them after a no."""
    send = "self.host.send(peer, request)"
    ahead = f"{send}\n        self.next_index[peer] += len(request.entries)"
    back = """is_news = request.prev_log_index > self.match_index[peer]
        if is_news and not response.success:
            prev = min(request.prev_log_index, self.next_index[peer] - 1)
            self.next_index[peer] = prev + 1
        if response.success:"""
    source = edited(source, "replicate", send, ahead)
    return edited(source, "on_append_response", "if response.success:", back)


#: The models themselves send all entries at once, and back up by one.
STYLES = {
    "heartbeats": _with_heartbeats,
    "one entry": _one_entry,
    "by term": _by_term,
    "pipelined": _pipelined,
}
