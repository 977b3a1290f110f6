"""
The original hraftd: a replicated key-value store with an HTTP API.

Start the first node without options. Give each further node its own id, addresses and
directory, and the first node's ``--maddr`` as ``--join``::

    python key_value.py node0
    curl localhost:8000/key -d '{"user1": "batman"}'
    curl localhost:8000/key/user1
    curl -X DELETE localhost:8000/key/user1
"""

import argparse
import json
import signal
from contextlib import suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote

import msgspec

from hraftd.replicated import Failed, Member, OutcomeUnknown, command


@dataclass
class Store:
    values: dict[str, str] = field(default_factory=dict)

    @command
    def set(self, pairs: dict[str, str]) -> None:
        self.values.update(pairs)

    @command
    def delete(self, key: str) -> None:
        self.values.pop(key, None)


class Handler(BaseHTTPRequestHandler):
    member: Member[Store]

    def route(self, member: Member[Store]):
        match self.command, [unquote(part) for part in self.path.split("/")[1:]]:
            case "POST", ["key"]:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                member.call(Store.set, msgspec.json.decode(body, type=dict[str, str]))
                return 200, {}
            case "GET", ["key", key]:
                # As in the original, a missing key has an empty value.
                return 200, {key: member.read(lambda store: store.values.get(key, ""))}
            case "DELETE", ["key", key]:
                member.call(Store.delete, key)
                return 200, {}
        return 404, {"error": "no such route"}

    def respond(self):
        try:
            status, content = self.route(self.member)
        except (msgspec.DecodeError, ValueError) as error:
            status, content = 400, {"error": str(error)}
        except Failed as error:
            status, content = 503, {"error": f"nothing was changed: {error}"}
        except OutcomeUnknown as error:
            status, content = 504, {"error": f"the outcome is unknown: {error}"}
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(content).encode() + b"\n")

    do_GET = do_POST = do_DELETE = respond


def main(haddr, maddr, **options):
    host, _, port = haddr.rpartition(":")
    with (
        Member(Store, haddr=maddr, **options) as member,
        ThreadingHTTPServer((host, int(port)), Handler) as server,
    ):
        Handler.member = member
        server.serve_forever()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="A replicated key-value store.")
    parser.add_argument("--id", default="node0")
    parser.add_argument("--haddr", default="localhost:8000", help="serves the keys")
    parser.add_argument("--maddr", default="localhost:11000", help="status and joining")
    parser.add_argument("--raddr", default="localhost:12000", help="Raft")
    parser.add_argument("--join", help="the --maddr of an existing node")
    parser.add_argument("data", metavar="DATA_DIR")
    # Treat SIGTERM like Ctrl-C, so that a leader hands over before it exits.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        main(**vars(parser.parse_args()))
