from django.http import HttpRequest, HttpResponse
from django.urls import path
from django.views.decorators.http import require_POST

from hraftd import Client, HraftdError, LockLost, Set

client = Client.from_env()
flags = client.mirror("flags/", required=False, cache="~/.cache/shop/flags").start()


def checkout(request: HttpRequest) -> HttpResponse:
    return HttpResponse("new" if flags.get("flags/new-checkout") == "on" else "old")


@require_POST
def invoices(request: HttpRequest) -> HttpResponse:
    try:
        with client.lock("locks/invoices", ttl=15, wait=5) as lock:
            number = int(client.value("last-invoice", default="0")) + 1
            write = Set("last-invoice", str(number))
            if not client.transact([lock.condition], [write]).succeeded:
                raise LockLost("another request has the lock")
    except HraftdError:
        return HttpResponse("try again later", status=503)
    return HttpResponse(str(number))


urlpatterns = [path("checkout", checkout), path("invoices", invoices)]
