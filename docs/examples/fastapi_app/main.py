import asyncio
import logging
import socket
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Depends, FastAPI, Request, Response

from hraftd import AsyncClient, AsyncLock, HraftdError, LockLost, Set


async def lead(token: int) -> None:
    while True:
        print("leading with token", token, flush=True)  # Your periodic work.
        await asyncio.sleep(1)


async def campaign(client: AsyncClient) -> None:
    election = client.election("leader/shop", socket.gethostname(), ttl=10)
    while True:
        try:
            async with election:
                await election.guard(lead(election.token))
        except Exception:
            logging.exception("standing for election again")
            await asyncio.sleep(1)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[dict[str, AsyncClient]]:
    async with AsyncClient.from_env() as client, asyncio.TaskGroup() as tasks:
        campaigning = tasks.create_task(campaign(client))
        yield {"hraftd": client}
        campaigning.cancel()


async def invoice_lock(request: Request) -> AsyncGenerator[AsyncLock]:
    client: AsyncClient = request.state.hraftd
    async with client.lock("locks/invoices", ttl=15, wait=5) as lock:
        yield lock


app = FastAPI(lifespan=lifespan)

# With this scope, the lock is released before the response is sent.
InvoiceLock = Annotated[AsyncLock, Depends(invoice_lock, scope="function")]


@app.post("/invoices")
async def invoices(request: Request, lock: InvoiceLock) -> int:
    client: AsyncClient = request.state.hraftd
    number = int(await client.value("last-invoice", default="0")) + 1
    write = Set("last-invoice", str(number))
    if not (await client.transact([lock.condition], [write])).succeeded:
        raise LockLost("another request has the lock")
    return number


@app.exception_handler(HraftdError)
async def unavailable(request: Request, error: HraftdError) -> Response:
    return Response("try again later", status_code=503)
