"""Parser of node.toml: from a file or a string to a `NodeConfig`."""

from __future__ import annotations

import os
import stat
import tomllib
from collections.abc import Container, Iterator, Sequence
from pathlib import Path
from typing import Any, cast

import attrs

from raft.config.addresses import derived
from raft.config.checks import check_together, warnings_of
from raft.config.node_config import NodeConfig
from raft.config.readers import read_section, read_table, refuse_unknown, shown
from raft.config.tables import (
    AdvertiseTable,
    EncryptionTable,
    LimitsTable,
    ListenTable,
    MemberTable,
    NodeTable,
    TimingsTable,
    TlsTable,
)
from raft.config.toml_faults import explain
from raft.errors import BadConfiguration
from raft.text_files import decode_text

FILE_BYTES = 1 << 20

_KEYS = {
    "node": attrs.fields_dict(NodeTable),
    "listen": attrs.fields_dict(ListenTable),
    "advertise": attrs.fields_dict(AdvertiseTable),
    "members": attrs.fields_dict(MemberTable),
    "timings": attrs.fields_dict(TimingsTable),
    "limits": attrs.fields_dict(LimitsTable),
    "tls": attrs.fields_dict(TlsTable),
    "encryption": attrs.fields_dict(EncryptionTable),
}


def read_config(path: str | os.PathLike[str]) -> NodeConfig:
    """Read and validate the file at `path`; the only side effect is importing the state machine.

    Raises:
        BadConfiguration: One line that names the file, the key, the value and the remedy.
    """
    return parse_config(_content(Path(path)), path)


def read_tables(path: Path) -> NodeConfig:
    """Read a file like `read_config`, without importing the state machine or collecting warnings.

    Most commands need only addresses and paths, and may run where the state machine's code is not
    installed.
    """
    text = _content(path)
    try:
        return _config(_toml(text), path)
    except ValueError as error:
        raise BadConfiguration(f"{path}: {error}") from error


def parse_config(text: str, path: str | os.PathLike[str]) -> NodeConfig:
    """Parse and validate `text` as the contents of the file `path`, which need not exist.

    Raises:
        BadConfiguration: As `read_config`.
    """
    path = Path(path)
    try:
        config = _config(_toml(text), path)
        config.machine_class()
        return attrs.evolve(config, warnings=tuple(warnings_of(config)))
    except ValueError as error:
        raise BadConfiguration(f"{path}: {error}") from error


def _content(path: Path) -> str:
    try:
        with path.open("rb") as file:
            status = os.fstat(file.fileno())
            content = file.read(FILE_BYTES + 1)
    except OSError as error:
        raise BadConfiguration(
            f"{path}: cannot be read: {error.strerror}; `raft init` creates configuration files"
        ) from error
    if status.st_mode & stat.S_IWOTH:
        raise BadConfiguration(f"{path}: anyone may write to it; run: chmod o-w {path}")
    if len(content) > FILE_BYTES:
        raise BadConfiguration(f"{path}: larger than {FILE_BYTES} bytes; is it the right file?")
    try:
        return decode_text(content)
    except UnicodeDecodeError as error:
        raise BadConfiguration(
            f"{path}: byte {error.start} is not {error.encoding.upper()}; save the file as UTF-8"
        ) from error


def _toml(text: str) -> dict[str, object]:
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise ValueError("nested too deeply; a node's configuration has two levels") from None
    except ValueError as error:
        raise ValueError(explain(text, error)) from error


def _refuse_misplaced(toml: dict[str, object]) -> None:
    """Name the table of a key that stands elsewhere, as one that was appended to the file does."""
    places: list[tuple[str, object, Container[str]]] = [("", toml, _KEYS)]
    places += [(f"{name}.", toml.get(name), keys) for name, keys in _KEYS.items()]
    if isinstance(members := toml.get("members"), list):
        places += [(f"members[{at}].", it, _KEYS["members"]) for at, it in enumerate(members, 1)]
    for prefix, table, allowed in places:
        for key in table if isinstance(table, dict) else ():
            homes = [name for name, keys in _KEYS.items() if key in keys]
            if key not in allowed and len(homes) == 1:
                raise ValueError(
                    f"{prefix}{key}: there is no such key here; it belongs under [{homes[0]}]"
                )


def _config(toml: dict[str, object], path: Path) -> NodeConfig:
    # If the heading of a required table is missing, its keys are not at fault.
    if "node" in toml and "listen" in toml:
        _refuse_misplaced(toml)
    refuse_unknown(toml, _KEYS, "")
    node = read_section(NodeTable, toml, "node")
    for key in ("data_directory", "machine_path"):
        absolute: Any = Path(os.path.abspath(path.parent / os.path.expanduser(getattr(node, key))))
        node = attrs.evolve(node, **{key: absolute})
    listen = read_section(ListenTable, toml, "listen")
    given = read_section(AdvertiseTable, toml, "advertise", {})
    members = tuple(_members(toml.get("members", [])))
    config = NodeConfig(
        path=path,
        node=node,
        listen=listen,
        advertise=_advertised(given, node, listen, members),
        members=members,
        timings=read_section(TimingsTable, toml, "timings", {}),
        limits=read_section(LimitsTable, toml, "limits", {}),
        inherits_upgrades="upgrades" not in cast("dict[str, object]", toml["node"]),
        _given_keys=frozenset(
            key for name in ("node", "limits") for key in cast("Any", toml.get(name, ()))
        ),
    )
    if "tls" in toml:
        credentials = read_section(TlsTable, toml, "tls").credentials(path.parent, node.cluster)
        config = attrs.evolve(config, credentials=credentials)
    if "encryption" in toml:
        config = attrs.evolve(config, encryption=read_section(EncryptionTable, toml, "encryption"))
    check_together(config)
    return config


def _members(value: object) -> Iterator[MemberTable]:
    if not isinstance(value, list):
        raise ValueError(
            f"members: expected tables, got {shown(value)}; write [[members]] with two brackets"
        )
    seen: dict[str, str] = {}
    for place, each in enumerate(value, start=1):
        member = read_table(MemberTable, each, f"members[{place}]")
        for key, unique in (
            ("id", f"id {member.id}"),
            ("peers", member.peers),
            ("clients", member.clients),
        ):
            where = f"members[{place}].{key}"
            if unique in seen:
                raise ValueError(
                    f"{where}: {getattr(member, key)!r} is also used by {seen[unique]}; ids and "
                    "addresses must be unique"
                )
            seen[unique] = where
        yield member


def _advertised(
    given: AdvertiseTable,
    node: NodeTable,
    listen: ListenTable,
    members: Sequence[MemberTable],
) -> AdvertiseTable:
    """Fill in missing [advertise] keys from this node's [[members]] entry, or from [listen]."""
    own = next((member for member in members if member.id == node.id), None)
    found: dict[str, str] = {}
    for key in ("peers", "clients"):
        address = getattr(given, key) or (
            getattr(own, key) if own else derived(getattr(listen, key))
        )
        if not address:
            raise ValueError(
                f"advertise.{key}: missing, and listen.{key} = {shown(getattr(listen, key))} "
                f"names no address that others can connect to; add [advertise] with {key} = "
                '"host:port"'
            )
        found[key] = address
    return AdvertiseTable(**found)
