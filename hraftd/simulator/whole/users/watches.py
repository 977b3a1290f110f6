"""Tasks that follow the keys through the real client's watches and mirrors."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from hraftd.client.errors import Compacted, HraftdError
from hraftd.simulator.whole.checks.availability import Call
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.timeline import OWN
from hraftd.simulator.whole.checks.watches import (
    CURRENT_SECONDS,
    Change,
    Watched,
    has_existed,
)
from hraftd.simulator.whole.users.actions import KEYS, SUBTREE, Actions
from hraftd.simulator.whole.users.keys import perform

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hraftd.client.mirrors import Mirror
    from hraftd.client.watching import Watch
    from hraftd.simulator.whole.checks.history import Start
    from hraftd.simulator.whole.users.user import User

#: Seconds that news may spend on slow links: from the leader to a node, and from there
#: to a mirror. Neither can know how old the news is when it arrives.
_SLACK = 0.7


async def watch_keys(user: User, who: str) -> None:
    """Watch from now on, and begin again whenever the watch fails."""
    history = user.history
    while True:
        await user.continues()
        prefix = user.rng.choice((OWN, OWN, SUBTREE))
        start = history.start()
        watch = user.client.watch(prefix)
        try:
            with user.calling(who, "watch", may_wait=True):
                await watch.__aenter__()
        except HraftdError:
            continue
        if start.timeline is not history.timeline:
            await watch.close()
            continue
        watched = Watched(who, start.timeline, prefix, start.timeline.latest.index)
        watched.resumed_at = user.now
        user.lags[who] = partial(_lag, user, watched)
        try:
            await _follow(user, watch, watched, start)
        finally:
            watched.is_open = False
            if (mistake := watched.mistake()) is not None:
                user.verdict.fail(Promise.WATCHES, mistake)


def _lag(user: User, watched: Watched, time: float) -> str | None:
    """
    Describe a change up to ``time`` that a watch has yet to yield, if any.

    If a member has discarded changes that the watch needs, the watch may be searching
    for them. That search has no deadline, so only an infinite ``time`` is judged then.
    """
    reached = watched.changes[-1].index - 1 if watched.changes else watched.after
    for member in user.cluster.members:
        if time < inf and member.node is not None:
            gateway = member.node.gateway
            if gateway.history.complete_after(gateway.applied_index) > reached:
                return None
    return watched.lag(user.history.timeline, time)


async def _follow(user: User, watch: Watch, watched: Watched, start: Start) -> None:
    """Record changes until the watch fails; now and then, resume it as a new watch."""
    rng = user.rng
    restlessness = rng.choice((0.02, 0.3))
    try:
        while True:
            event = await anext(watch)
            # A watch may begin before a write that had not been acknowledged.
            if not watched.changes:
                watched.after = min(watched.after, event.index - 1)
            is_old = user.history.was_reached(event.index, start)
            if is_old and not user.history.is_undone_since(start):
                details = f"{watched.who} has yielded {event}, from before its start"
                user.verdict.fail(Promise.WATCHES, details)
            is_expiry = event.kind == "expire"
            watched.changes.append(
                Change(event.index, event.key, event.value, is_expiry)
            )
            user.cluster.transcript.seen["Watched a change"] += 1
            if rng.random() < restlessness and not user.is_done:
                await watch.close()
                index = watch.index
                cluster = watch.cluster
                if index is None:
                    details = f"{watched.who} has yielded {event}, but has no index"
                    user.verdict.fail(Promise.WATCHES, details)
                    return
                # The changes of an entry that was not yielded completely come again.
                watched.changes = [one for one in watched.changes if one.index <= index]
                pause = rng.choice((0.0, 0.5, 2.0))
                watched.resumed_at = user.now + pause
                await user.sleep(pause)
                watch = user.client.watch(watched.prefix, after=index, cluster=cluster)
    except Compacted as error:
        user.say(watched.who, f"the watch fails after {watch.index}: {error}")
        if not user.history.is_undone_since(start):
            _judge_compaction(user, watched.who, watch, error)
    except HraftdError as error:
        user.say(watched.who, f"the watch fails: {error!r}")
    finally:
        watch.close()


def _judge_compaction(user: User, who: str, watch: Watch, error: Compacted) -> None:
    """Count a compaction as a failure if a healthy member still has the changes."""
    if watch.index is None:
        return
    for member in user.cluster.members:
        if member.node is not None:
            gateway = member.node.gateway
            applied = gateway.applied_index
            if gateway.history.complete_after(applied) <= watch.index <= applied:
                call = Call(who, "resume a watch", user.now, error, host=member.host)
                user.judge(call)


def _check_contents(
    user: User, who: str, prefix: str, contents: Mapping[str, str]
) -> None:
    user.cluster.transcript.seen["Mirrored a change"] += 1
    if not has_existed(dict(contents), prefix, reversed(user.history.timelines)):
        details = f"{who} shows {dict(contents)!r:.300}, which never existed"
        user.verdict.fail(Promise.WATCHES, details)


async def load_mirrors(user: User, who: str) -> None:
    """Load a mirror in several pages now and then, while writes change all of them."""
    actions = Actions(user, who)
    check = partial(_check_contents, user, who, OWN)
    user.client._session.page_keys = 2

    async def write() -> None:
        for _ in range(3):
            await perform(user, who, actions.set_all(len(KEYS)))

    while await user.continues():
        writing = Deferred.fromCoroutine(write())
        with suppress(HraftdError), user.calling(who, "mirror", may_wait=True):
            async with user.client.mirror(OWN, on_change=check) as mirror:
                check(mirror)
        await writing
        await user.sleep(user.rng.uniform(1, 3))


async def mirror_keys(user: User, who: str) -> None:
    """Keep a mirror, which must only ever show states that the cluster has had."""
    history = user.history
    prefix = user.rng.choice((OWN, OWN, SUBTREE))
    changed = partial(_check_contents, user, who, prefix)

    def lag(time: float) -> str | None:
        is_current = has_existed(dict(mirror), prefix, [history.timeline], time)
        return None if is_current else f"{who} shows {dict(mirror)!r:.300}"

    while True:
        mirror = user.client.mirror(prefix, on_change=changed)
        try:
            with user.calling(who, "mirror", may_wait=True):
                await mirror.start()
        except HraftdError:
            await user.continues()
        else:
            changed(mirror)
            user.lags[who] = lag
            await _judge_claims(user, who, mirror, prefix)


async def _judge_claims(user: User, who: str, mirror: Mirror, prefix: str) -> None:
    """Check what a mirror says about being current, until the client is closed."""
    history = user.history
    started_at = user.now
    while True:
        await user.sleep(user.rng.uniform(0, 1))
        since = user.now - CURRENT_SECONDS
        is_calm = user.cluster.availability.has_been_calm(CURRENT_SECONDS)
        if not mirror.is_current:
            user.cluster.transcript.seen["A mirror was not current"] += 1
            if is_calm and started_at < since:
                user.verdict.fail(Promise.CURRENT, f"{who} says that it is not current")
        elif not has_existed(dict(mirror), prefix, history.timelines, since - _SLACK):
            details = f"{who} claims that {dict(mirror)!r:.300} is current"
            user.verdict.fail(Promise.CURRENT, details)
