"""Helpful messages for TOML syntax errors, which name the key, the mistake and the fix.

The parser only reports a position and what it expected. This module recognizes the mistakes that
people bring from editors, spreadsheets and other file formats.
"""

from __future__ import annotations

import re
import unicodedata
from typing import Final

_PLACE: Final = re.compile(
    r"(?P<what>.*) \(at (?:line (?P<line>\d+), column \d+|end of document)\)"
)
_WHOLE_STRINGS: Final = re.compile(r'"(?:[^"\\]|\\.)*"|\'[^\']*\'')
_VALUES: Final[tuple[tuple[str, str], ...]] = (
    (r"", "a value is missing"),
    (r"(?i:true|yes|on)", "write true"),
    (r"(?i:false|no|off)", "write false"),
    (r"\d{1,3}([, ']\d{3})+", "write {plain}"),
    (r"\d+,\d+", "write {point}, with a decimal point instead of a comma"),
    (r"\.\d+|\d+\.", "write a digit on both sides of the point"),
    (r"0\d+", "remove the leading zeros"),
    (r"[\d._]+ ?[A-Za-z%]+", "write the number without its unit"),
    (r"\"\".*//.*", "a comment begins with #"),
    (r"\"\" *[;,]", "remove the {last} at its end"),
    (r"\"[^\"]*", 'a " is missing at its end'),
    (r"[^\"'\[{][^\"']*", 'put it in quotes: "{value}"'),
)
"""Patterns of invalid values, in which each complete string is "", with the remedy for each."""


def explain(text: str, error: ValueError) -> str:
    """Return a one-line explanation of the `error` that the TOML parser raised for `text`."""
    found = _PLACE.fullmatch(str(error))
    if found is None or found["line"] is None:
        return str(error)
    number = int(found["line"])
    line = text.split("\n")[number - 1].strip("\r")
    fault = _fault(line, found["what"]) or f"{found['what']}: {line.strip()[:60]}"
    return f"line {number}: {fault}"


def _fault(line: str, what: str) -> str:
    key, equals, value = line.partition("=")
    name = key.strip()
    # Strings and comments may contain anything, so they are removed before the checks.
    bare = re.sub(r"#.*", "", _WHOLE_STRINGS.sub('""', line))
    if strange := next((each for each in bare if not each.isascii()), ""):
        return _strange(name if equals else "", strange)
    if "Unescaped" in what:
        return rf"{name}: write \\ for a \; an IPv6 address may be written [::1]:7001"
    if name.startswith("["):
        return _table(name, what)
    if name.startswith((";", "//")):
        return "a comment begins with #"
    if not equals:
        word, colon, _ = name.partition(":")
        return f"{word}: write = instead of the colon" if colon else f"{name[:60]}: a = is missing"
    if "overwrite" in what:
        return f"{name} appears twice in its table; remove one"
    return _value(name, value, bare.partition("=")[2].strip())


def _strange(name: str, strange: str) -> str:
    called = unicodedata.name(strange, f"U+{ord(strange):04X}").lower()
    where = f"{name}: " if name.isascii() and name else ""
    if "quotation mark" in called:
        return f'{where}{strange} is a {called}; write " around a string'
    if strange.isspace() or not strange.isprintable():
        return f"{where}there is a {called} (U+{ord(strange):04X}); write an ordinary space"
    return f"{where}{strange} is outside of quotes; put the string in quotes"


def _table(name: str, what: str) -> str:
    table = name.strip("[] ")
    if table == "members":
        return "write [[members]] with two brackets, for every member"
    if "twice" in what or "overwrite" in what:
        return f"the table [{table}] appears twice; put all its keys under one heading"
    return f"write [{table}] and nothing else on the line"


def _value(name: str, value: str, bare: str) -> str:
    for pattern, remedy in _VALUES:
        if re.fullmatch(pattern, bare):
            advice = remedy.format(
                value=bare,
                plain=re.sub(r"\D", "_", bare),
                point=bare.replace(",", "."),
                last=bare[-1:],
            )
            shown = value.strip()[:60]
            return f"{name} = {shown}: {advice}" if shown else f"{name}: {advice}"
    return ""
