"""The arguments of a proxy's call, in a form that nodes with older or newer code accept.

A method must get the values that its caller gave, so a call has all given arguments. But a node
refuses an argument or field that its schema does not have yet. If the refused value is a default,
the call is sent again without it. A command that can be sent only once leaves out its defaults from
the start; the schema guards them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from inspect import Signature
from typing import Any, Final

from msgspec import UNSET, ValidationError, convert, defstruct

from raft.errors import BadCommand, CommandError
from raft.objects.base import BAD_ARGUMENT
from raft.objects.frozen.shapes import PLAIN_ERRORS, Record, Shape, to_plain
from raft.objects.frozen.values import (
    Use,
    changed_by_post_init,
    content_of,
    encode_as_given,
    final_type,
    flattener,
    has_post_init,
    holds_record,
    stands_for,
)

_REFUSED_NAME: Final = re.compile(r"\w+\((\w+)\) does not fit")
_LEFT_OUT: Final = object()


class Call:
    """One command or query of a proxy, with other encodings to try if a node refuses an argument.

    Attributes:
        request: the plain value to send.
    """

    __slots__ = ("_others", "request")

    def __init__(self, request: list[Any], others: dict[str, list[Any]]) -> None:
        self.request, self._others = request, others

    def try_another_form(self, error: CommandError) -> bool:
        """Rewrite `request` with another encoding of the argument that a node has refused.

        Returns False if `error` is not such a refusal, or if no other encoding is left to try.
        """
        match = _REFUSED_NAME.match(error.detail) if error.reason == BAD_ARGUMENT else None
        if match is None or not self._others.get(name := match[1]):
            return False
        arguments = {**self.request[1], name: self._others[name].pop(0)}
        if arguments[name] is _LEFT_OUT:
            del arguments[name]
        self.request = [self.request[0], arguments]
        return True


class CallEncoder:
    """Checks and encodes the calls of one method."""

    def __init__(
        self, names: tuple[str, str], is_command: bool, signature: Signature, arguments: Record
    ) -> None:
        """Take the method's names in the code and on the wire, and its parameters."""
        (self._name, self._stored_name), self._is_command = names, is_command
        self._signature, self._struct = signature, arguments.struct
        self._builtin_types = arguments.shape.builtin_types()
        hints = arguments.struct.__annotations__
        self._full = {name: flattener(hint, name, Use.ARGUMENT) for name, hint in hints.items()}
        self._final = {name: final_type(hint) for name, hint in hints.items()}
        self._short = {
            name: flattener(hints[name], name, Use.ARGUMENT, drops_defaults=True)
            for name, field in arguments.shape.fields.items()
            if _has_defaults(field.shape)
        }
        self._with_hooks = [name for name, hint in hints.items() if has_post_init(hint)]
        self._defaults = {
            name: content_of(self._full[name](each.default))
            for name, each in signature.parameters.items()
            if each.default is not each.empty
        }

    def call(self, args: tuple[object, ...], named: Mapping[str, object], may_repeat: bool) -> Call:
        """Return a call with these arguments; raise `BadCommand` for a bad one.

        Unless `may_repeat`, a command has only one form.
        """
        given = dict(zip(self._full, args, strict=False), **named)
        plain = self._checked(given, args, named)
        others: dict[str, list[Any]] = {}
        if not (self._short or self._defaults):
            return Call([self._stored_name, plain], others)
        is_only_form = self._is_command and not may_repeat
        for name, shorten in self._short.items():
            if name in given:
                full, short = plain[name], to_plain(shorten(given[name]))
                # The schema guards the defaults inside a command's arguments, and not a query's.
                plain[name], others[name] = (short, [full]) if self._is_command else (full, [short])
        for name, default in self._defaults.items():
            if name in given and content_of(self._full[name](given[name])) == default:
                others.setdefault(name, []).append(_LEFT_OUT)
                written = self._signature.parameters[name].default
                if is_only_form and stands_for(written, given[name], default):
                    del plain[name]
        return Call([self._stored_name, plain], {} if is_only_form else others)

    def shortest_request(self, named: Mapping[str, object]) -> list[Any]:
        """Return the request for the arguments `named`, leaving out a command's defaults.

        This is for callers that cannot tell which arguments were given explicitly.
        """
        plain = self._checked(named, (), named)
        for name, value in named.items() if self._is_command else ():
            if content_of(plain[name]) == self._defaults.get(name):
                del plain[name]
            elif name in self._short:
                plain[name] = to_plain(self._short[name](value))
        return [self._stored_name, plain]

    def _checked(
        self, given: Mapping[str, object], args: tuple[object, ...], named: Mapping[str, object]
    ) -> dict[str, Any]:
        full, final, flat = self._full, self._final, {}
        try:
            if len(given) != len(args) + len(named) or (named and not named.keys() <= full.keys()):
                self._signature.bind(*args, **named)
            for name, value in given.items():
                flat[name] = value if type(value) is final[name] else full[name](value)
            plain: dict[str, Any] = to_plain(flat)
            arrived = convert(plain, self._struct, builtin_types=self._builtin_types)
            encode_as_given(plain)
            for name in self._with_hooks:
                if name in given:
                    self._check_hooks(name, given[name], getattr(arrived, name))
        except PLAIN_ERRORS as error:
            raise BadCommand(f"{self._name}(): {_blamed(given, error)}") from error
        return plain

    def _check_hooks(self, name: str, given: object, arrived: object) -> None:
        # A record that was given as a dict has not been through its hooks yet.
        if not holds_record(given):
            return
        before, after = (to_plain(self._full[name](each)) for each in (given, arrived))
        # Equality accepts a key that arrives as an equal float, and the bytes accept a NaN.
        if before != after and content_of(before) != content_of(after):
            raise changed_by_post_init(name)


def result_decoder(annotation: Any, shape: Shape) -> Callable[[object], Any]:
    """Return a function that converts a plain result to its annotated type."""
    # msgspec analyses a struct only once, but any other type for each value.
    holder: Any = defstruct("Result", [("value", annotation)], array_like=True)
    builtin_types = shape.builtin_types()

    def decode(plain: object) -> Any:
        try:
            return convert((plain,), holder, builtin_types=builtin_types).value
        except ValidationError as error:
            text = str(error).replace(" - at `$[0]`", "").replace("`$[0]", "`$")
            raise ValidationError(text) from error

    return decode


def _has_defaults(shape: Shape) -> bool:
    return any(each.default is not UNSET for part in shape.walk() for each in part.fields.values())


def _blamed(given: Mapping[str, object], error: Exception) -> str:
    for name, value in given.items():
        try:
            content_of(value)
        except PLAIN_ERRORS as cause:
            return f"{name}: {cause}"
    text, _, path = str(error).partition(" - at `$.")
    return f"{path.rstrip('`')}: {text}" if path else text.replace("Object ", "", 1)
