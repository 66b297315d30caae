"""How replicated classes behave while a schema of format 1, which txraft 0.1 wrote, is in force.

Old logs must replay to the same state, so the faults of that format stay until the log switches to
format 2. The differences are:

- Values are encoded by their instance instead of their annotation, also in snapshots, and keys are
  not checked. The switch removes the further fields of a subclass from stored rows.
- The schema has no names of enum members, and has null for a default that is not finite.
- A command that another one calls is not undone by itself.
- `super()` and `Base.method(self)` fail in a command, and so does every command after one that has
  deleted a field.
- The hooks of a field's value run in the application's decimal context.
- A command may assign attributes that are not fields.
- A refusal without fields carries only its `args`.
- The effects of commands are not part of the digest that nodes compare. The switch adds a checksum
  of the whole state to it instead.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import cached_property
from types import CellType
from typing import Any

from msgspec.structs import replace

from raft.interfaces import Value
from raft.objects.earlier.equal_forms import canonical_form
from raft.objects.earlier.schema import Schema, Signature
from raft.objects.earlier.specs import (
    NOT_FINITE,
    PLAIN_ERRORS,
    Field,
    TypeSpec,
    from_plain,
    projected,
    to_plain,
)
from raft.objects.earlier.values import Converter, Use, encode_as_given


class InstanceConverter(Converter):
    """The `Converter` of schema format 1, which encodes by a value's class, not its annotation."""

    def __init__(
        self, annotation: Any, path: str, use: Use, own: TypeSpec, active: TypeSpec
    ) -> None:
        super().__init__(annotation, path, use, spec_of(own), spec_of(active))
        self._needs_decoding = True
        self._is_only_wider = _is_only_wider(own, active)
        if use is Use.STORED and not self.is_in_force and (normal := self.normalizer()) is not None:
            # A field that this code has added must not show what a stored subclass has left.
            decode = self.decode
            self.decode = lambda content: decode(normal(content))

    def checked(self, value: object) -> tuple[Any, bytes, Any]:
        """See `Converter`."""
        plain = to_plain(value)
        known = plain if self._older is None else projected(plain, self._active)
        if not self._is_only_wider:
            plain = known
        # Code with the schema's own type encodes first, and both must raise the same class.
        content = encode_as_given(plain)
        if self._older is not None:
            from_plain(known, self._older)
        return plain, content, self.decode(content)

    def canonical(self, content: bytes) -> bytes:
        """See `Converter` and `canonical_form`."""
        return self._canonical(content)

    @cached_property
    def _canonical(self) -> Callable[[bytes], bytes]:
        return canonical_form(self._active, ignores_order=True)

    def for_snapshot(self, decoded: object) -> bytes:
        """See `Converter`. They are the bytes that txraft 0.1 writes, where it can.

        Results and rows are encoded by their instance, so a node that loads other bytes could
        compute other ones than the nodes that do not, or than its own recording.
        """
        try:
            plain = to_plain(decoded)
            is_cut = self._older is not None and not self._is_only_wider
            return encode_as_given(projected(plain, self._active) if is_cut else plain)
        except PLAIN_ERRORS:
            return self.encode(decoded)


def _is_only_wider(own: TypeSpec, active: TypeSpec) -> bool:
    """Return whether `own` has wider types than `active`, and no further fields.

    Such code keeps a value's further attributes, as the code of `active` does. After the changes
    that txraft 0.1 allowed, it dropped them, and nodes must still agree with it.
    """

    def names(spec: TypeSpec) -> Counter[str]:
        return Counter(name for each in spec.walk() for name in each.fields)

    def types(spec: TypeSpec) -> Counter[object]:
        return Counter((each.kind, *sorted(each.limits.items())) for each in spec.walk())

    return names(own) == names(active) and types(own) != types(active)


def schema_of(schema: Schema) -> Schema:
    """Convert a schema to format 1, which has no migrations."""
    return Schema(
        1,
        schema.version,
        {name: field_of(each) for name, each in schema.state.items()},
        {
            name: Signature(spec_of(each.arguments), spec_of(each.result))
            for name, each in schema.commands.items()
        },
        {name: spec_of(each) for name, each in schema.refusals.items()},
    )


def spec_of(spec: TypeSpec) -> TypeSpec:
    """Convert a spec to schema format 1, which has no `names` and no `aliases`."""
    fields = {name: field_of(each) for name, each in spec.fields.items()}
    items = tuple(map(spec_of, spec.items))
    return replace(spec, items=items, fields=fields, names={}, aliases={})


def field_of(field: Field) -> Field:
    """Convert a field, with its spec and its default, to schema format 1."""
    return Field(spec_of(field.spec), _with_nulls(field.default))


def _with_nulls(default: Any) -> Any:
    if isinstance(default, dict):
        return {name: _with_nulls(each) for name, each in default.items()}
    if isinstance(default, list):
        return list(map(_with_nulls, default))
    return None if default in NOT_FINITE else default


def without_super(cells: Sequence[tuple[CellType, type]], run: Callable[[], Value]) -> Value:
    """Call `run` while `super()` in commands refers to the class that attrs has replaced."""
    repaired = [cell.cell_contents for cell, _ in cells]
    for cell, replaced in cells:
        cell.cell_contents = replaced
    try:
        return run()
    finally:
        for (cell, _), kind in zip(cells, repaired, strict=True):
            cell.cell_contents = kind
