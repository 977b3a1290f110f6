"""Makes Jinja2 apply the dialect's rules where it has no option for them."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from jinja2 import Environment, nodes
from jinja2.compiler import CodeGenerator
from jinja2.visitor import NodeTransformer

from hraftd.cli.templating import filters
from hraftd.cli.templating.keys import Missing
from hraftd.cli.templating.printing import (
    Buffer,
    concatenate,
    format_argument,
    modulo,
    printable,
)
from hraftd.cli.templating.values import LiteralMapping

if TYPE_CHECKING:
    from jinja2 import BaseLoader
    from jinja2.compiler import Frame

#: The filters that :class:`_Rewriter` inserts. No template can spell their names.
_HIDDEN = {"(printable)": printable, "(modulo)": modulo, "(mapping)": LiteralMapping}


def _apply(name: str, node: nodes.Node, *arguments: nodes.Node) -> nodes.Filter:
    return nodes.Filter(node, name, [*arguments], [], None, None, lineno=node.lineno)


class _Rewriter(NodeTransformer):
    """Rewrites the syntax tree of one file."""

    def __init__(self, source: str) -> None:
        self._line_endings = re.findall("\r\n|\r|\n", source)

    def visit_TemplateData(self, node: nodes.TemplateData) -> nodes.Node:
        """Put back the line endings, which the lexer has turned into LF."""
        first = node.lineno - 1
        endings = iter(self._line_endings[first : first + node.data.count("\n")])
        node.data = re.sub("\n", lambda _: next(endings), node.data)
        return node

    def visit_Getattr(self, node: nodes.Getattr) -> nodes.Node:
        """Make ``keys.items`` a key. Only ``keys.items()`` is a method."""
        name = nodes.Const(node.attr)
        return nodes.Getitem(self.visit(node.node), name, "load", lineno=node.lineno)

    def visit_Call(self, node: nodes.Call) -> nodes.Node:
        called = node.node
        self.generic_visit(node)
        if isinstance(called, nodes.Getattr):
            assert isinstance(node.node, nodes.Getitem)
            called.node = node.node.node
            node.node = called
        return node

    def visit_Concat(self, node: nodes.Concat) -> nodes.Node:
        node.nodes = [_apply("(printable)", self.visit(part)) for part in node.nodes]
        return node

    def visit_Mod(self, node: nodes.Mod) -> nodes.Node:
        return _apply("(modulo)", self.visit(node.left), self.visit(node.right))

    def visit_Dict(self, node: nodes.Dict) -> nodes.Node:
        return _apply("(mapping)", self.generic_visit(node))


class _BoundedGenerator(CodeGenerator):
    def buffer(self, frame: Frame) -> None:
        """Collect the text of a macro or a ``set`` block, up to the limit."""
        super().buffer(frame)
        self.writeline(f"{frame.buffer} = environment.buffer_class()")


class StrictEnvironment(Environment):
    """Compiles and runs templates in the dialect."""

    code_generator_class = _BoundedGenerator
    buffer_class = Buffer
    concat = staticmethod(concatenate)

    def __init__(self, loader: BaseLoader) -> None:
        super().__init__(
            loader=loader,
            undefined=Missing,
            finalize=printable,
            keep_trailing_newline=True,
        )
        filters.install(self)
        self.filters |= _HIDDEN

    def _parse(
        self, source: str, name: str | None, filename: str | None
    ) -> nodes.Template:
        tree = super()._parse(source, name, filename)
        _Rewriter(source).visit(tree)
        tree.set_environment(self)
        return tree

    def getitem(self, obj: Any, argument: Any) -> Any:
        """Look up a member. Jinja2 would give a method for a mapping's missing name."""
        if isinstance(obj, dict):
            try:
                return obj[argument]
            except KeyError:
                return self.undefined(obj=obj, name=argument)
        return super().getitem(obj, argument)

    def getattr(self, obj: Any, attribute: str) -> Any:
        """Look up a method, and check the arguments if it formats text."""
        method = super().getattr(obj, attribute)
        if not (isinstance(obj, str) and attribute in ("format", "format_map")):
            return method
        return lambda *arguments, **named: method(
            *map(format_argument, arguments),
            **{name: format_argument(value) for name, value in named.items()},
        )
