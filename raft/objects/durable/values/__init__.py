"""Conversion between annotated values and plain ones, which MessagePack encodes.

`annotations` makes a tree of `Node` objects for an annotation. `check` has the one rule for values:
a value comes back equal, or it is refused.

Format, as the manual shows it:

A row is one MessagePack value. Arguments and results have the same form.

    None, bool, int, float, str, bytes   as they are
    Decimal, UUID, ZoneInfo              a string
    date, time, datetime, timedelta      a string in ISO 8601, with the offset but no zone's name
    an enum, a flag, a Literal           its value; its name if the values are not plain
    a list, a tuple, a set               an array; that of a set is sorted by its items' bytes
    a deque                              [maxlen or nil, an array]
    a dict                               a map; [key, value] pairs if keys are records or tagged
    a record                             a map from the first name of each field to its value
    Any                                  the plain value itself

Members of a union that would be stored as the same MessagePack type are *tagged*:

    a record        its map has the further key "$type", with the first name of its class
    other members   {"$type": the name of the type, "$value": the value}

A record in a union with a dict takes the second form. A value without a tag belongs to the member
that the recorded types call `bare`. A field that a row lacks has its recorded first default.

In an argument, a record's map may have the key "$defaults". It lists the fields that have their
defaults, which a release that lacks them ignores.
"""

from raft.objects.durable.values.nodes import pack, unpack

__all__ = ["pack", "unpack"]
