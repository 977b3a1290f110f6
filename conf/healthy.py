"""Container health check: exits with status 0 if the node is healthy."""

import ssl
import sys
from http.client import HTTPConnection, HTTPSConnection


def is_healthy(connection: HTTPConnection) -> bool:
    connection.request("GET", "/healthz")
    return connection.getresponse().status == 200


# Skipping certificate verification is safe: nothing secret is sent, and only this
# container can respond.
unverified = ssl._create_unverified_context()
try:
    healthy = is_healthy(HTTPSConnection("localhost", 11000, context=unverified))
except ssl.SSLError:
    # This check cannot see the node's options, and only now knows that it lacks TLS.
    healthy = is_healthy(HTTPConnection("localhost", 11000))
sys.exit(not healthy)
