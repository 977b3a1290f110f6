"""
Fuzzing of all untrusted input: the peer port, the HTTP port, the command line, and
everything that is decoded from a disk or a peer.

The input is valid, nearly valid (:mod:`tests.fuzz.mutation`) or nonsense. It is fed to
the production code in memory, in chunks of any size:

* :mod:`tests.fuzz.frames`: AMP frames, for the inbound side of the peer port;
* :mod:`tests.fuzz.answers`: AMP frames, for the outbound side of a link;
* :mod:`tests.fuzz.requests`: HTTP requests, for every route of the site;
* :mod:`tests.fuzz.decoders`: bytes, for every decoder;
* :mod:`tests.fuzz.command_lines`: arguments, for the command-line parsers.

Nothing may hang, leak, log a failure, or send a traceback to a client. Invalid input
must be refused in the documented way, and afterwards the same server must still serve a
valid request.

``pytest tests/fuzz`` runs for half a minute, with the seed from
:mod:`tests.tools.seeds`. The long run draws a fresh seed, and also reports its speed
and memory use::

    python -m tests.fuzz --frames 1000000 --requests 100000

``--answers``, ``--reads`` and ``--command-lines`` run the other fuzzers.
:mod:`tests.fuzz.http2`, for gRPC's HTTP/2 layer, has its own command.

Each attempt has its own random generator, derived from the seed and the attempt's
number. A failure reports both, and ``--first`` starts at that attempt.
"""
