"""Warnings about annotations under which a value would come back changed.

txraft 0.1 accepted them, and its logs must replay, so they can be neither refused nor read in
another way.
"""

from __future__ import annotations

import inspect
import re
import warnings
from collections.abc import Iterable, Iterator
from typing import Any, Final, TypeVar, get_origin

from raft.objects.frozen.values import RECORD_MARKS, parts_of

_CONSTANT: Final = re.compile(r"(\w+\.)?(ClassVar|Final)\b")


def warn_of_lossy_types(kind: type, annotations: Iterable[tuple[str, Any]]) -> None:
    """Warn about the replicated class `kind`. `annotations` has the types that it uses, by path."""
    for path, annotation in annotations:
        for text in (*_type_variables(kind, annotation), *_attributes_without_field(annotation)):
            warnings.warn(f"{path}: {text}", RuntimeWarning, stacklevel=2)


def _type_variables(kind: type, annotation: Any) -> Iterator[str]:
    used = getattr(annotation, "__parameters__", ()) if get_origin(annotation) else (annotation,)
    declared = [each for base in kind.__mro__ for each in vars(base).get("__parameters__", ())]
    for each in used:
        if isinstance(each, TypeVar) and each in declared:
            yield (
                f"values of the type variable {each.__name__} are converted to its bound, whatever "
                "type a subclass gives it; annotate the actual type. If a cluster has data, add a "
                "new field or command for that"
            )


def _attributes_without_field(annotation: Any) -> Iterator[str]:
    """Find what a subclass of a record annotates, if it has no decorator that makes fields."""
    for info in parts_of(annotation):
        if not hasattr(info, "fields"):
            continue
        record, fields = get_origin(info.cls) or info.cls, {each.name for each in info.fields}
        if not vars(record).keys().isdisjoint(RECORD_MARKS):
            continue
        for name in _instance_attributes(record):
            member = vars(record).get(name)
            is_computed = hasattr(member, "__get__") and not inspect.ismemberdescriptor(member)
            if name not in fields and not is_computed:
                yield (
                    f"{record.__name__}.{name} is not a field, and is not stored. If it is a "
                    "constant, annotate it with ClassVar. Otherwise give the class the decorator "
                    "of its base class; if a cluster has data, do that in a new class, for a new "
                    "field or command"
                )


def _instance_attributes(record: type) -> list[str]:
    """Return the public names that a class annotates, except those of constants."""
    try:
        hints = inspect.get_annotations(record)
    except NameError:
        # From CPython 3.14 on this evaluates them, and a name may exist only for type checkers.
        return []
    public = (name for name in hints if not name.startswith("_"))
    return [name for name in public if not _CONSTANT.match(str(hints[name]))]
