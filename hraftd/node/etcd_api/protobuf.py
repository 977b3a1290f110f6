"""The ``protobuf`` classes of the messages that :mod:`.protocol` lists."""

from __future__ import annotations

from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import DecodeError

from hraftd.node.etcd_api.protocol import ENUMS, MESSAGES

#: What parsing may raise. The last two come from protobuf 3 in pure Python.
PARSE_ERRORS = DecodeError, RecursionError, UnicodeDecodeError

#: The Python type of each scalar type.
SCALARS = {"int64": int, "uint64": int, "bool": bool, "bytes": bytes, "string": str}


def _build_classes() -> dict[str, Any]:
    """Return the ``protobuf`` class of each message."""
    file = descriptor_pb2.FileDescriptorProto(name="hraftd", syntax="proto3")
    for kind, names in ENUMS.items():
        enum = file.enum_type.add(name=kind)
        for number, name in enumerate(names):
            enum.value.add(name=name, number=number)
    for message, fields in MESSAGES.items():
        described = file.message_type.add(name=message)
        for number, name, kind, is_repeated in fields:
            label = "LABEL_REPEATED" if is_repeated else "LABEL_OPTIONAL"
            field = described.field.add(name=name, number=number, label=label)
            if kind in SCALARS:
                field.type = getattr(field, f"TYPE_{kind.upper()}")
            else:
                field.type = field.TYPE_ENUM if kind in ENUMS else field.TYPE_MESSAGE
                field.type_name = f".{kind}"
    # A private pool, so that an application's own etcd client does not conflict.
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    factories: Any = message_factory
    # protobuf 4.22 added the first, and protobuf 6 removed the second.
    build = (
        getattr(factories, "GetMessageClass", None)
        or factories.MessageFactory(pool).GetPrototype
    )
    return {name: build(pool.FindMessageTypeByName(name)) for name in MESSAGES}


#: The class of each message, by its name.
CLASSES = _build_classes()
