"""The solution of each step, with nothing that a later step assigns."""

from tests.course.mistakes import SOLUTION, edited

#: For each step, the edits that take its work out of the model solution.
_WITHOUT = {
    6: [("on_read", 'self.role == "leader"', "False")],
    5: [("__init__", "self.restore(saved)", "pass")],
    4: [("count_replicas", "self.term_at(index) == self.current_term", "True")],
    3: [
        ("on_request_vote", ">= mine", ""),
        (
            "on_append_entries",
            "self.term_at(one.index) != one.term",
            "one.index > len(self.log)",
        ),
        ("on_append_response", "elif ", "elif False and "),
    ],
    2: [
        ("on_command", 'self.role == "leader"', "False"),
        ("replicate", "self.next_index[peer] - 1", "0"),
        ("on_append_entries", "if self.term_at(r", "if False and self.term_at(r"),
        ("on_append_response", "if response.success", "if False"),
    ],
}


def solution_of(step):
    source = SOLUTION.read_text("utf-8")
    for later, edits in _WITHOUT.items():
        for edit in edits if later > step else ():
            source = edited(source, *edit)
    return source
