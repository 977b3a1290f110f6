"""
A FastAPI service that never books a seat twice, whichever process is asked.

Run this three times, as ``a``, ``b`` and ``c`` with ports of their own and a single
uvicorn worker each::

    export MEMBER_JOIN=localhost:11000,localhost:11001,localhost:11002
    export MEMBER_ID=a MEMBER_HADDR=localhost:11000 MEMBER_RADDR=localhost:12000
    uvicorn bookings:app --port 8000

    curl -X PUT 'localhost:8000/seats/12A?guest=ada'
    curl localhost:8001/seats/12A
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Annotated

from fastapi import Depends, FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse

from hraftd.replicated import AsyncMember, Failed, OutcomeUnknown, command


class SeatTaken(Exception):
    pass


@dataclass
class Seats:
    guests: dict[str, str] = field(default_factory=dict)

    @command
    def book(self, seat: str, guest: str) -> None:
        """Book a seat. The same guest may do so again, so a retry is safe."""
        if self.guests.get(seat, guest) != guest:
            raise SeatTaken(seat)
        self.guests[seat] = guest


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    name = os.environ["MEMBER_ID"]
    async with AsyncMember(
        Seats,
        id=name,
        data=f"data/{name}",
        haddr=os.environ["MEMBER_HADDR"],
        raddr=os.environ["MEMBER_RADDR"],
        join=os.environ["MEMBER_JOIN"],
        expect=3,
    ) as app.state.member:
        yield


async def get_member(request: Request) -> AsyncMember[Seats]:
    return request.app.state.member


SeatsMember = Annotated[AsyncMember[Seats], Depends(get_member)]

app = FastAPI(lifespan=lifespan)


@app.put("/seats/{seat}")
async def book(seat: str, guest: str, member: SeatsMember) -> dict[str, str]:
    try:
        await member.call(Seats.book, seat, guest)
    except SeatTaken:
        raise HTTPException(409, f"{seat} is taken") from None
    return {"guest": guest}


@app.get("/seats/{seat}")
async def look_up(seat: str, member: SeatsMember) -> dict[str, str]:
    guest = await member.read(lambda seats: seats.guests.get(seat))
    if guest is None:
        raise HTTPException(404, f"{seat} is not booked")
    return {"guest": guest}


@app.exception_handler(Failed)
async def failed(request: Request, error: Failed) -> JSONResponse:
    return JSONResponse({"detail": f"nothing was changed: {error}"}, 503)


@app.exception_handler(OutcomeUnknown)
async def unknown(request: Request, error: OutcomeUnknown) -> JSONResponse:
    return JSONResponse({"detail": "the seat may be booked; repeat the request"}, 504)
