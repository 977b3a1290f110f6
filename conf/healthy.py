"""Container health check: exits with status 0 if the node is healthy."""

import os
import ssl
import sys
from http.client import HTTPConnection, HTTPSConnection

# Skipping certificate verification is safe: nothing secret is sent, and only this
# container can respond.
connection = (
    HTTPSConnection("localhost", 11000, context=ssl._create_unverified_context())
    if os.environ.get("HRAFTD_SECURE")
    else HTTPConnection("localhost", 11000)
)
connection.request("GET", "/healthz")
sys.exit(connection.getresponse().status != 200)
