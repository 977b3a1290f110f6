"""The steps of the course, and the rules of the first six that a server can break."""

#: The steps from which the examiner does more.
REPLICATION_STEP = 2
REPAIR_STEP = 3
COMMIT_RULE_STEP = 4
CRASH_STEP = 5
READ_STEP = 6
SNAPSHOT_STEP = 7
MEMBERSHIP_STEP = 8

#: For each rule: the property that depends on it, and what the paper says.
RULES = {
    "term": """Terms only grow (figure 2, All Servers; 5.1). A server adopts a higher
        term from any request or response, and becomes a follower.""",
    "stale": """Terms only grow (figure 2, rule 1 of both RPCs; 5.1). A server refuses a
        request whose term is lower than its own.""",
    "one vote": """Election Safety (figure 2, RequestVote, rule 2; 5.2). A server has
        one vote in each term. It forgets its vote only when the term changes.""",
    "majority": """Election Safety (figure 2, Candidates; 5.2). Only a leader creates or
        sends entries. It needs votes from a majority, all cast in its own term.""",
    "save": """Durability (figure 2, Persistent state). Term, vote and log are saved
        before a message relies on them, and are restored after a crash.""",
    "up-to-date": """Leader Completeness (figure 2, RequestVote, rule 2; 5.4.1). A
        candidate names its last entry. A voter refuses if its own last entry has a
        higher term, or the same term and a higher index.""",
    "request": """Log Matching (figure 2, Leaders; 5.3). AppendEntries has a run of the
        leader's entries, with the index and term of the entry just before them.""",
    "prev": """Log Matching (figure 2, AppendEntries, rule 2; 5.3). A follower refuses
        a request, even an empty one, unless it has the preceding entry.""",
    "conflict": """Log Matching (figure 2, AppendEntries, rules 3 and 4; 5.3). A
        follower deletes an entry that conflicts with a new one, and all after it, but
        no others. It then appends the entries that it lacks, and saves.""",
    "replicas": """State Machine Safety (figure 2, Leaders, last rule; 5.3). A leader
        commits what a majority has confirmed, in response to requests of this term.
        Responses and match indexes from its earlier terms do not count.""",
    "figure 8": """Leader Completeness (figure 2, Leaders, last rule; figure 8). A
        leader counts replicas only for an entry of its own term. An older entry can
        be overwritten by a server whose log ends with a later term.""",
    "follow": """State Machine Safety (figure 2, AppendEntries, rule 5). A follower
        commits up to leader_commit, but not beyond the request's last entry.""",
    "order": """State Machine Safety (figure 2, All Servers). A server applies each
        committed entry once, in the order of the log.""",
    "read": """Linearizability (8). Before a leader answers a read, it must know that it
        still leads, and have applied an entry of its own term.""",
    "timer": """Liveness (5.2). A server always waits for something: a leader for its
        next heartbeat, and any other for its election timeout.""",
    "progress": """Liveness (5.2, 5.3, 5.6). While a majority can communicate, it elects
        a leader, keeps that leader, and serves clients.""",
    "repeat": """Determinism. Use host.random and host.set_timer instead of the modules
        random and time, so that the examiner can repeat a history.""",
    "limit": "This is a limit of the examiner, and not a rule of Raft.",
    "error": "An error in your code.",
}

#: A mistake that is safe, and the method of the model solution that would have it.
Remark = tuple[str, str]


class MissingMethods(Exception):
    """A server lacks the methods of a later step, so there is nothing to mark yet."""


class Broken(Exception):
    """A rule is broken. ``suspects`` are methods to look at, besides the event's."""

    def __init__(self, rule: str, reason: str, *suspects: str) -> None:
        self.rule = rule
        self.reason = reason
        self.suspects = suspects
