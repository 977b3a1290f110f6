"""
Imports Twisted's services without changing how the program's objects are pickled.

They load ``twisted.persisted.styles``, which registers its own pickling of methods,
functions and modules, and cannot load a class method that it has pickled.
"""

import copyreg
from importlib import import_module
from types import FunctionType, MethodType, ModuleType

_before = copyreg.dispatch_table.copy()
import_module("twisted.application.service")
for _kind in FunctionType, MethodType, ModuleType:
    if _kind in _before:
        copyreg.dispatch_table[_kind] = _before[_kind]
    else:
        copyreg.dispatch_table.pop(_kind, None)
