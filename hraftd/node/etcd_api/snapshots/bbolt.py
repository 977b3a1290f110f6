"""
Reads and writes the files of bbolt, the embedded database of etcd.

A file consists of numbered pages. The first two each hold a *meta* record, and the one
with the later transaction names the root of a B+ tree. The items of that tree are the
*buckets*, each of which is another tree. A node of a tree is a header, a table of
elements and their data, in one or more consecutive pages. Numbers are little-endian.
"""

from __future__ import annotations

import os
from itertools import pairwise
from struct import Struct
from typing import TYPE_CHECKING, BinaryIO, NamedTuple

from hraftd.node.etcd_api.snapshots.schema import Damaged

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Iterator, Mapping

#: A name and its value.
type Item = tuple[bytes, bytes]

#: A node's first page, its kind, its number of elements, and its further pages.
_HEADER = Struct("<QHHI")
#: The kinds of pages.
_BRANCH = 1
_LEAF = 2
_META = 4
_FREE_LIST = 16

#: An element of a leaf has flags, the distance to its name, and the sizes of the name
#: and the value.
_LEAF_ELEMENT = Struct("<IIII")
#: An element of a branch has the distance, the size, and the child's page.
_BRANCH_ELEMENT = Struct("<IIQ")
_ELEMENT_BYTES = _LEAF_ELEMENT.size
_IS_BUCKET = 1

#: The value of a bucket begins with its root page, or 0 if its only node follows.
_BUCKET = Struct("<Q8x")

_SIGNATURE = bytes.fromhex("edda0ced 02000000")
_META_RECORD = Struct("<8sI4xQ8xQQQ")
_CHECKSUM_BYTES = 8

#: The page size that is written, and the number of children of a branch.
_PAGE_BYTES = 4096
_FAN_OUT = 100

#: bbolt uses the page size of its operating system.
_PAGE_SIZES = [_PAGE_BYTES << shift for shift in range(5)]

#: A node holds only a few large values, so a larger one is not worth reading.
_MAX_NODE_BYTES = 128 << 20


class _Meta(NamedTuple):
    signature: bytes
    page_bytes: int
    root: int
    free_list: int
    #: The number of pages in use.
    pages: int
    transaction: int


def _checksum(data: bytes) -> bytes:
    """Return the 64-bit FNV-1a hash."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 % 2**64
    return value.to_bytes(_CHECKSUM_BYTES, "little")


class Reader:
    """
    Reads each bucket of a file at most once. Its methods raise :exc:`Damaged`.

    No page is read twice, and the items in a node may not overlap. So the work is
    proportional to the size of the file, whatever its content.
    """

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._meta = self._latest_meta()
        if self._meta.pages * self._meta.page_bytes > file.seek(0, os.SEEK_END):
            raise Damaged("the file is truncated")
        self._was_read = bytearray(self._meta.pages)
        self._buckets = dict(self._descending(self._node_at(self._meta.root)))

    def descending(self, bucket: bytes) -> Iterator[Item]:
        """Return a bucket's items, from the last name to the first."""
        value = self._buckets.get(bucket, b"")
        if len(value) < _BUCKET.size:
            raise Damaged(f"the bucket {bucket.decode()!r} is missing")
        [root] = _BUCKET.unpack_from(value)
        return self._descending(self._node_at(root) if root else value[_BUCKET.size :])

    def _read(self, offset: int, size: int) -> bytes:
        self._file.seek(offset)
        return self._file.read(size)

    def _meta_at(self, offset: int) -> _Meta | None:
        data = self._read(offset + _HEADER.size, _META_RECORD.size + _CHECKSUM_BYTES)
        record = data[: _META_RECORD.size]
        checksum = data[_META_RECORD.size :]
        if not record.startswith(_SIGNATURE) or checksum != _checksum(record):
            return None
        return _Meta(*_META_RECORD.unpack(record))

    def _latest_meta(self) -> _Meta:
        # bbolt would make do with one record, but that may undo a transaction.
        first = self._meta_at(0)
        if first is None or first.page_bytes not in _PAGE_SIZES:
            raise Damaged("the first page is invalid")
        second = self._meta_at(first.page_bytes)
        if second is None or second.page_bytes != first.page_bytes:
            raise Damaged("the second page is invalid")
        return max(first, second, key=lambda meta: meta.transaction)

    def _node_at(self, page: int) -> bytes:
        if page >= self._meta.pages:
            raise Damaged(f"page {page} does not exist")
        offset = page * self._meta.page_bytes
        number, _, _, further = _HEADER.unpack(self._read(offset, _HEADER.size))
        end = page + 1 + further
        size = (1 + further) * self._meta.page_bytes
        if number != page or end > self._meta.pages or size > _MAX_NODE_BYTES:
            raise Damaged(f"page {page} has an invalid header")
        if any(self._was_read[page:end]):
            raise Damaged(f"page {page} is used twice")
        self._was_read[page:end] = b"\1" * (end - page)
        return self._read(offset, size)

    def _descending(self, root: bytes) -> Iterator[Item]:
        node = root
        pages = list[int]()
        previous = None
        while True:
            children, items = _parse(node)
            pages += children
            for name, value in reversed(items):
                if previous is not None and name >= previous:
                    raise Damaged("the items of a bucket are out of order")
                previous = name
                yield name, value
            if not pages:
                return
            node = self._node_at(pages.pop())


def _parse(node: bytes) -> tuple[list[int], list[Item]]:
    """Return the children of a branch and the items of a leaf; one list is empty."""
    if len(node) < _HEADER.size:
        raise Damaged("a node is truncated")
    page, kind, count, _ = _HEADER.unpack_from(node)
    end = _HEADER.size + count * _ELEMENT_BYTES
    if kind not in (_BRANCH, _LEAF) or end > len(node):
        raise Damaged(f"page {page} has an invalid header")
    elements = range(_HEADER.size, end, _ELEMENT_BYTES)
    if kind == _BRANCH:
        return [_BRANCH_ELEMENT.unpack_from(node, at)[-1] for at in elements], []
    items = []
    for at in elements:
        _, distance, name_size, value_size = _LEAF_ELEMENT.unpack_from(node, at)
        start = at + distance
        middle = at + distance + name_size
        if start != end or middle + value_size > len(node):
            raise Damaged(f"page {page} has an invalid item")
        end = middle + value_size
        items.append((node[start:middle], node[middle:end]))
    return [], items


class Writer:
    """
    Produces one file, piece by piece.

    The file begins with :meth:`head`, which depends on all of the :meth:`body`. To
    stream a file, take the head from another writer that was given the same buckets.
    """

    def __init__(self) -> None:
        #: The head consists of the two meta records and the empty list of free pages.
        self._pages = 3
        self._root = 0

    @property
    def size(self) -> int:
        """The size of the file, once the body is complete."""
        return self._pages * _PAGE_BYTES

    def head(self) -> bytes:
        """Return the first pages of the file, once the body is complete."""
        free_list = 2
        pages = []
        for page in range(free_list):
            meta = _Meta(
                _SIGNATURE, _PAGE_BYTES, self._root, free_list, self._pages, page
            )
            record = _META_RECORD.pack(*meta)
            pages.append(_node(page, _META, 0, record + _checksum(record)))
        return b"".join([*pages, _node(free_list, _FREE_LIST, 0, b"")])

    def body(self, buckets: Mapping[bytes, Iterable[Item]]) -> Iterator[bytes]:
        """Yield the rest of the file, given each bucket's items in order of name."""
        roots = []
        for name in sorted(buckets):
            root = yield from self._tree(buckets[name])
            roots.append((name, _BUCKET.pack(root)))
        self._root = yield from self._tree(roots, _IS_BUCKET)

    def _tree(
        self, items: Iterable[Item], flags: int = 0
    ) -> Generator[bytes, None, int]:
        """Yield the nodes of a tree from the leaves up, and return the root's page."""
        level = []
        for run in _runs(items):
            level.append((run[0][0] if run else b"", self._pages))
            yield self._leaf(run, flags)
        while len(level) > 1:
            # Even shares, because bbolt panics below a branch that has only one child.
            children, level = level, []
            count = -(-len(children) // _FAN_OUT)
            cuts = (len(children) * part // count for part in range(count + 1))
            for start, end in pairwise(cuts):
                level.append((children[start][0], self._pages))
                yield self._branch(children[start:end])
        [(_, root)] = level
        return root

    def _leaf(self, items: list[Item], flags: int) -> bytes:
        elements = []
        distance = len(items) * _ELEMENT_BYTES
        data: list[bytes] = []
        for name, value in items:
            elements.append(_LEAF_ELEMENT.pack(flags, distance, len(name), len(value)))
            data += name, value
            distance += len(name) + len(value) - _ELEMENT_BYTES
        return self._append(_LEAF, elements, data)

    def _branch(self, children: list[tuple[bytes, int]]) -> bytes:
        elements = []
        distance = len(children) * _ELEMENT_BYTES
        for name, page in children:
            elements.append(_BRANCH_ELEMENT.pack(distance, len(name), page))
            distance += len(name) - _ELEMENT_BYTES
        return self._append(_BRANCH, elements, [name for name, _ in children])

    def _append(self, kind: int, elements: list[bytes], data: list[bytes]) -> bytes:
        node = _node(self._pages, kind, len(elements), b"".join(elements + data))
        self._pages += len(node) // _PAGE_BYTES
        return node


def _node(page: int, kind: int, count: int, content: bytes) -> bytes:
    further = (_HEADER.size + len(content) - 1) // _PAGE_BYTES
    node = _HEADER.pack(page, kind, count, further) + content
    return node.ljust((1 + further) * _PAGE_BYTES, b"\0")


def _runs(items: Iterable[Item]) -> Iterator[list[Item]]:
    """Divide items among one or more leaves, filling up the last page of each."""
    run: list[Item] = []
    room = _PAGE_BYTES - _HEADER.size
    for name, value in items:
        size = _ELEMENT_BYTES + len(name) + len(value)
        if run and size > room:
            yield run
            run = []
            room = _PAGE_BYTES - _HEADER.size
        run.append((name, value))
        room = (room - size) % _PAGE_BYTES
    yield run
