"""Tasks that read and write keys through the real client."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING

from twisted.internet.defer import CancelledError, Deferred, gatherResults

from hraftd.client.errors import (
    Failed,
    HraftdError,
    OutcomeUnknown,
    PreconditionFailed,
    Refused,
)
from hraftd.interfaces import Applied
from hraftd.node.kv.commands import Set, SetKeepingTTL, Transaction
from hraftd.node.kv.conditions import Absent, HasValue
from hraftd.node.kv.results import TransactionResult
from hraftd.server.requests.refusals import invalid
from hraftd.simulator.whole.checks.history import ConditionFailed
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.quota import QUOTA_EXCEEDED
from hraftd.simulator.whole.users.actions import KEYS, Actions, as_versioned

if TYPE_CHECKING:
    from hraftd.simulator.whole.checks.history import Request
    from hraftd.simulator.whole.users.actions import Action
    from hraftd.simulator.whole.users.user import User

#: How many calls a crowd makes at once.
_CROWDS = 2, 2, 5, 40

#: Timeouts that end a call in its first attempt, or at some stage of a failover.
_SHORT_TIMEOUTS = 0.001, 0.05, 0.6, 0.8, 1.0, 1.2, 2.0


async def use_keys(user: User, who: str) -> None:
    """Make one call at a time."""
    actions = Actions(user, who)
    while await user.continues():
        if user.rng.random() < 0.1:
            await _update(user, who, actions)
        else:
            await perform(user, who, actions.choose())


async def use_keys_in_crowds(user: User, who: str) -> None:
    """Make several calls at once, now and then."""
    actions = Actions(user, who)
    while await user.continues():
        size = user.rng.choice(_CROWDS)
        calls = [
            Deferred.fromCoroutine(perform(user, f"{who}.{number}", actions.choose()))
            for number in range(size)
        ]
        await gatherResults(calls, consumeErrors=True)
        await user.sleep(size / 10)


async def perform(user: User, who: str, action: Action) -> None:
    """Make one call, or give it up after a moment, and record what came of it."""
    rng = user.rng
    history = user.history
    request = history.begin(who, action.key, action.request)
    is_impatient = rng.random() < user.impatience
    give_up_after = rng.choice(_SHORT_TIMEOUTS) if is_impatient else None
    is_cancelled = give_up_after is not None and rng.random() < 0.3
    method = getattr(user.client, action.method)
    timeout = None if is_cancelled else give_up_after
    is_judged = give_up_after is None
    judging = user.calling(who, action.method, writes=[request])
    try:
        with judging if is_judged else nullcontext():
            call = method(*action.arguments, **action.options, timeout=timeout)
            if is_cancelled:
                user.reactor.callLater(give_up_after or 0.0, call.cancel)
            result = await call
    except PreconditionFailed as error:
        history.end(request, ConditionFailed(as_versioned(error.found)))
    except Failed as error:
        if error.code == QUOTA_EXCEEDED:
            user.cluster.quota.check_refusal(request)
        elif isinstance(error, Refused):
            user.verdict.fail(Promise.OWN_RESPONSE, f"{request} was refused: {error}")
        history.end(request, invalid(str(error)))
    except OutcomeUnknown:
        if request.command is None:
            user.verdict.fail(Promise.OWN_RESPONSE, f"{request} has an unknown outcome")
    except CancelledError:
        if not is_cancelled:
            raise
    else:
        history.end(request, action.outcome(result))
        user.say(who, f"{action} from {request.invoked:.4f}: {result!r:.100}")


async def _update(user: User, who: str, actions: Actions) -> None:
    """Call ``update``, each of whose attempts is a conditional write."""
    key = user.rng.choice(KEYS)
    history = user.history
    attempts: list[Request] = []

    def change(old: str | None) -> str:
        if attempts:
            history.end(attempts[-1], invalid("precondition failed"))
        value = actions.new_value()
        if old is None:
            write = Transaction((Absent(key),), (Set(((key, value),)),))
        else:
            write = Transaction((HasValue(key, old),), (SetKeepingTTL(key, value),))
        attempts.append(history.begin(who, key, write))
        return value

    judging = user.calling(who, "update", may_wait=True, writes=attempts)
    with suppress(HraftdError), judging:
        updated = await user.client.update(key, change)
        result = TransactionResult(True, (None,))
        history.end(attempts[-1], Applied(updated.index, result))
