import time

from celery import Celery, Task

from hraftd import Client, HraftdError, LockLost

app = Celery("tasks")  # Reads CELERY_BROKER_URL.
client = Client.from_env()


@app.task(
    bind=True,
    autoretry_for=(HraftdError,),
    dont_autoretry_for=(LockLost,),
    max_retries=None,
    default_retry_delay=2,
    # Deliver the task again if its process is killed.
    acks_late=True,
    reject_on_worker_lost=True,
)
def write_report(self: Task[..., None], name: str, losses: int = 0) -> None:
    try:
        with client.lock("locks/report", ttl=15, wait=0) as lock:
            for page in range(3):
                lock.check()
                print(f"page {page} of {name} with token {lock.token}")
                time.sleep(0.5)  # Your work.
    except LockLost as error:
        if losses == 2:
            raise
        raise self.retry(args=(name,), kwargs={"losses": losses + 1}) from error
