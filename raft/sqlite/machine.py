"""A replicated SQLite database, whose commands are statements that each node runs on its own file.

Commands and their results:

- `["execute", sql]` and `["execute", sql, parameters]` run one statement; `{"changes": the rows
  that it and its triggers changed, "rowcount": as in sqlite3, "rows": those that it returned}`.
- `["many", [[sql, parameters], ...]]` runs statements as one transaction; a list of the same.
- `["refused", text]` fails with that text: see `raft.sqlite.recent_functions`.

Queries: `["query", sql]` and `["query", sql, parameters]`; `{"columns": [...], "rows": [...]}`.
`["check_schema", [sql, ...]]` is for `raft sql load`: see `raft.sqlite.schema_check`.

Parameters are a list, or a dict for names. `raft.sqlite.rules` says what a statement may
do. A refused command changes nothing: `CommandError` with `bad-command` for a value that is no
command, `sql` with SQLite's own error, `too-large` for more than 10,000 rows or 1 MiB returned (17
MiB by a query), `too-long` for a command that takes too many steps, or a query that outlasts its
timeout.

Version 6 refuses a statement that multiplies rows: see `raft.sqlite.products`.
Version 5 adds `rowcount`, the functions of recent releases of SQLite, and a longer `many`. It also
undoes the commands that a subclass's `apply` has run before it raises.
Version 4 lets a migration rebuild a table and set `user_version`: see
`raft.sqlite.migrations`. It also names the cause of each refusal. Version 3 takes the
current time from the log, refuses keywords only where they are used as keywords, and has more
detailed refusals. Version 2 refuses or hides everything that differs between healthy nodes, and its
limits apply to a whole command: see `raft.sqlite.commands`. Version 1 has none of these
rules.

The database is durable by itself: a batch of commands, the applied index and the sessions are
committed in one transaction. It lives in its own directory, as `database-<generation>.sqlite` in
WAL mode, and a restored snapshot becomes the next generation. Other processes may read the newest
one. Only one version of SQLite runs each command, because versions differ in the rows that they
store and in their refusals: see `raft.node.upgrades.engines`.
"""

from __future__ import annotations

import math
import os
import secrets
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from functools import cached_property, partial, wraps
from pathlib import Path
from threading import Timer
from typing import Any, ClassVar, Final, TypeVar, cast

from attrs import define
from twisted.logger import Logger
from zope.interface import implementer

from raft.errors import CommandError, NodeFailed, RaftError, StateMachineFailed, StorageFull
from raft.interfaces import (
    Context,
    IGradualStateMachine,
    ILongQueryStateMachine,
    IOnDiskStateMachine,
    IProgressingStateMachine,
    IReadView,
    IVersionedStateMachine,
    LongQuery,
    Value,
)
from raft.internal_interfaces import IBackupCheckingStateMachine, IPreviewingStateMachine
from raft.replica.checksums import IChecksummedStateMachine, IChecksumView
from raft.replica.damage import IDamageCheck, IRepairableStateMachine
from raft.replica.error_facts import is_local_fault
from raft.replica.on_disk import PROGRESS_KEY, NeedsNewBatch
from raft.sqlite import computed_indexes, damage, ids, versions
from raft.sqlite.advice import advice_on, may_need_advice
from raft.sqlite.callbacks import Callbacks
from raft.sqlite.checksums import ChecksumView
from raft.sqlite.commands import (
    COMMAND_STEPS,
    MOST_STATEMENTS,
    RESULT_BYTES,
    STEPS_BETWEEN,
    TEXT_CHECKS,
    Inspected,
    Unclear,
)
from raft.sqlite.computed_indexes import WRITER_KEY, writer_note
from raft.sqlite.files import (
    KEPT_STATEMENTS,
    LONG_TEXT,
    close_unused_descriptors,
    configure_for_commands,
    is_foreign,
    newest_generation,
    remove_database,
    remove_leftovers,
    wal_of,
    writing,
)
from raft.sqlite.files import connection as _connection
from raft.sqlite.files import sync as _sync
from raft.sqlite.files import whole_connection as _whole_connection
from raft.sqlite.functions import ContextValues, Functions, LogAnswers
from raft.sqlite.migrations import Migration, migration_of
from raft.sqlite.parameters import Parameters, Statement
from raft.sqlite.portability import unportable_definitions
from raft.sqlite.products import Selected, refuse_product, source_of
from raft.sqlite.queries import Queries, answer_to, statement_of
from raft.sqlite.recent_functions import missing_function
from raft.sqlite.rules import may_command, query_refusal, refuse_words
from raft.sqlite.snapshots import as_lack_of_space, copy_of, snapshot_of
from raft.sqlite.statements import (
    ResultBudget,
    local_failure,
    raw_rows,
    run,
    run_portably,
    statements_of,
)
from raft.sqlite.tokens import verb_of
from raft.sqlite.versions import VERSION_KEYS, builtin_version

_log = Logger()

QUERY_STEPS: Final = 1_000_000
QUERY_SECONDS: Final = 1.0
"""The limits of a query that has no timeout of its own, and that blocks the caller's thread."""

WAL_BYTES: Final = 256 << 20
"""The `-wal` size above which new long queries wait, so that SQLite can reset the file."""

_ANY_TEMPORARY = "SELECT 1 FROM temp.sqlite_schema LIMIT 1"
_READ_NOTES = "SELECT key, value FROM _raft_notes WHERE key NOT IN (?, ?, ?)"
_STORE_NOTE = (
    "INSERT INTO _raft_notes VALUES (?, ?) ON CONFLICT (key) DO UPDATE SET value = excluded.value"
)
_REMOVE_NOTE = "DELETE FROM _raft_notes WHERE key = ?"
MAKE_NOTES = (
    "CREATE TABLE IF NOT EXISTS _raft_notes (key BLOB PRIMARY KEY, value BLOB NOT NULL)"
    " WITHOUT ROWID"
)

Opened = TypeVar("Opened", sqlite3.Connection, sqlite3.Cursor, Queries, Functions)


@define
class _Command:
    """A command, with its log index and the state machine version that is active at that index."""

    index: int
    statements: list[Statement]
    migration: Migration | None
    version: int


@implementer(
    IOnDiskStateMachine,
    IGradualStateMachine,
    IVersionedStateMachine,
    ILongQueryStateMachine,
    IProgressingStateMachine,
    IChecksummedStateMachine,
    IPreviewingStateMachine,
    IBackupCheckingStateMachine,
    IRepairableStateMachine,
)
class SQLiteDatabase:
    """The SQLite state machine. The module docstring lists its commands and queries."""

    machine_name = "sqlite"
    version: int = cast("int", versions.DefaultVersion())
    """The newest version: 6. It is 4 on the class, and by default with an own `apply`."""
    active_version: int = versions.LAST_SHARED
    """A replica sets it. It stays 4 in an instance that another state machine holds and calls."""
    builtin_versions: ClassVar[Mapping[int, int]] = {}
    """With an own `apply` or `version`: the versions that bring a built-in one above 4."""
    progress = 0
    """A counter that grows while a command runs; see `IProgressingStateMachine`."""
    engine = f"SQLite {sqlite3.sqlite_version}"
    """The library that runs the commands, with its version."""

    def __init__(self, directory: str | Path, query_steps: int | None = None) -> None:
        """Use `directory`, which `open` creates and which belongs to this state machine alone.

        `query_steps` limits the steps of SQLite for each query, besides the caller's timeout.
        """
        self._directory = Path(directory)
        self._query_steps = query_steps
        self._generation = 0
        self._database: sqlite3.Connection | None = None
        self._cursor: sqlite3.Cursor | None = None
        """Runs the machine's own statements."""
        self._queries: Queries | None = None
        self._functions: Functions | None = None
        self._restored: Path | None = None
        self._log = LogAnswers()
        self._done: list[tuple[_Command, ContextValues]] = []
        """The commands of the current batch, each with the values that it got from its context."""
        self._rules_version = versions.NEWEST
        """The built-in version whose results the current command has."""
        self._noted_version = versions.LAST_SHARED
        self._inspected = Inspected("", frozenset(), self._rules_version)
        self._known: dict[str, Inspected] = {}
        self._ids: dict[str, str] = {}
        self._checked: set[str] = set()
        self._callbacks = Callbacks()
        self._has_foreign_keys = self._may_have_temporary = True
        self._index_without_keys = self._postponed_index = -1
        """The entries of this batch that turned foreign keys off, and that need the next batch."""
        self._suspects: set[str] = set()
        """The tables in which the current command may have made SQLite pick a random rowid."""
        self._count = 0
        self._steps = math.inf
        # The authorizer is not asked about the machine's own statements. They carry a mark that no
        # client can write: a prepared one is never found under a client's text.
        self._secret = secrets.token_hex(16)
        self._mark = f" -- {self._secret}"
        self._is_own = self._is_plan = False
        self._entry: Context | None = None
        """The context of the entry that a subclass is applying."""
        if self._needs_preview:
            vars(self)["apply"] = wraps(self.apply)(partial(self._apply_entry))

    @cached_property
    def _version_steps(self) -> Mapping[int, int]:
        return versions.steps_of(self)

    def _first_of(self, version: int) -> int:
        """Return the first own version that has the results of the built-in `version`."""
        return min(own for own, builtin in self._version_steps.items() if builtin >= version)

    @property
    def _first_version(self) -> int:
        """The version in which a new cluster must apply its first command.

        A subclass that declares version 5 relies on an exception undoing its entry's statements.
        """
        has_declared = self._needs_preview and max(self._version_steps.values(), default=0) >= 5
        return self._first_of(5) if has_declared else 1

    def _builtin_version(self) -> int:
        return builtin_version(self.active_version, self._version_steps)

    # The file.

    @property
    def path(self) -> Path:
        """The database's file."""
        return self._path(self._generation)

    def _path(self, generation: int) -> Path:
        return self._directory / f"database-{generation:010}.sqlite"

    def open(self) -> Iterable[tuple[bytes, bytes]]:
        """Open the newest database file in the directory, or create the first; return its notes.

        The notes are the `(key, value)` pairs that the replica stored with `commit`. Older and
        unfinished database files are removed. If another version of SQLite has written it, its
        computed indexes are rebuilt.

        Raises:
            StateMachineFailed: the newest generation was not made by a node, or is damaged.
        """
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._generation = newest_generation(self._directory)
        damage.refuse_marked(self._directory)
        try:
            if is_foreign(self.path):
                raise StateMachineFailed(
                    f"{self.path} is not a database that a node has written, so the other nodes "
                    "would lack its rows: move it out of that directory and start the node again. "
                    "To replicate a database, load it into the running cluster: raft sql load FILE"
                )
            self._connect()
        except sqlite3.Error as error:
            if damage.is_unknown_syntax(error):
                raise self._unreadable(error) from None
            raise
        versions.refuse_other_results(self._own, self._version_steps, type(self).__name__)
        found = self._own(_READ_NOTES, [WRITER_KEY, *VERSION_KEYS.values()])
        remove_leftovers(self.path)
        return found

    def _undo_batch(self) -> list[tuple[bytes, bytes]]:
        """See `IPreviewingStateMachine`."""
        if _open(self._database).in_transaction:
            self._own("ROLLBACK")
        self._restored = None
        self._known.clear()
        self._done.clear()
        self._noted_version = versions.LAST_SHARED
        self._index_without_keys = self._postponed_index = -1
        return self._own(_READ_NOTES, [WRITER_KEY, *VERSION_KEYS.values()])

    def _connect(self) -> None:
        database = self._database = _connection(self.path)
        configure_for_commands(database)
        self._cursor = database.execute(MAKE_NOTES)
        if stale := computed_indexes.stale_indexes(database.execute):
            # After a failure, the old SQLite must find all its indexes unchanged.
            with database:
                database.execute("BEGIN IMMEDIATE")
                for index in stale:
                    self._rebuild(database, index)
                computed_indexes.record_writer(database.execute)
        self._known.clear()
        self._done.clear()
        self._rules_version, self._noted_version = self._builtin_version(), versions.LAST_SHARED
        self._has_foreign_keys = True
        self._index_without_keys = self._postponed_index = -1
        callbacks = self._callbacks = Callbacks()
        self._functions = Functions(database, self._log, lambda: self._rules_version, callbacks)
        database.set_authorizer(callbacks.wrap(self._authorize))
        database.set_progress_handler(callbacks.wrap_progress(self._is_too_long), STEPS_BETWEEN)
        self._queries = Queries(self.path, self._builtin_version)

    def _rebuild(self, database: sqlite3.Connection, index: str) -> None:
        """Rebuild an index, on a connection that does not run commands yet."""

        def advance() -> bool:
            self.progress += 1
            return False

        text = "Rebuilding the index {index}, which another version of SQLite may have computed"
        _log.info(text, index=index)
        database.set_progress_handler(advance, STEPS_BETWEEN)
        computed_indexes.rebuild(database.execute, index)

    def _authorize(
        self, action: int, first: str | None, second: str | None, *more: str | None
    ) -> int:
        if self._is_own:
            return sqlite3.SQLITE_OK
        if (functions := self._functions) is not None and functions.is_query:
            denial = query_refusal(action, first, second, self._is_plan)
            functions.refusal = functions.refusal or denial
            return sqlite3.SQLITE_DENY if denial else sqlite3.SQLITE_OK
        if self._rules_version >= 2:
            return self._inspected.authorize(action, first, second, more[0])
        return sqlite3.SQLITE_OK if may_command(action, first, second) else sqlite3.SQLITE_DENY

    def _is_too_long(self) -> bool:
        if not self._is_own:
            self._steps -= STEPS_BETWEEN
        # A command of version 1 has no limit, and may never end.
        self.progress += self._steps < math.inf
        return self._steps < 0

    def _own(self, sql: str, parameters: Sequence[Any] = (), is_many: bool = False) -> list[Any]:
        """Run one of the state machine's own statements, not a client's, and return its rows.

        If `is_many` is true, it runs once for each item of `parameters`.
        """
        cursor = self._cursor or _open(self._cursor)
        self._is_own = True
        try:
            if is_many:
                return cursor.executemany(sql + self._mark, parameters).fetchall()
            return cursor.execute(sql + self._mark, parameters).fetchall()
        except sqlite3.Error as error:
            # Nothing that a client sent can make one of the machine's own statements fail.
            raise local_failure(error, self._directory) from error
        finally:
            self._is_own = False

    def close(self) -> None:
        """Close the database, and roll back any uncommitted changes."""
        self._disconnect()

    def _disconnect(self) -> None:
        for each in (self._queries, self._database, self._functions):
            if each is not None:
                each.close()
        self._queries = self._database = self._cursor = self._functions = None
        close_unused_descriptors()

    def switch(self, version: int) -> None:
        """Do nothing, because the stored data is valid in every version."""

    # Batches.

    def begin(self) -> None:
        """Begin a transaction."""
        self._own("BEGIN IMMEDIATE")

    def commit(self, last_applied: int, notes: Mapping[bytes, bytes | None]) -> None:
        """Store the replica's `notes`, where None deletes one, and commit the batch's transaction.

        After a restore, the received database becomes the current one instead, with these notes.
        """
        if self._restored is not None:
            self._move_to(self._restored, notes)
            return
        if 0 <= self._postponed_index <= last_applied:
            raise StateMachineFailed(
                f"at entry {self._postponed_index}, {type(self).__name__}.apply has caught a "
                "BaseException of SQLiteDatabase.apply; catch only Exception there"
            )
        self._store(notes)
        self._callbacks.check()
        self._own("COMMIT")
        self._done.clear()
        self._index_without_keys = self._postponed_index = -1

    def _store(self, notes: Mapping[bytes, bytes | None]) -> None:
        self._own(_STORE_NOTE, _stored_notes(notes), True)
        while self._noted_version < self._builtin_version():
            version = self._noted_version = self._noted_version + 1
            self._own(_STORE_NOTE, [VERSION_KEYS[version], b"%d" % self._first_of(version)])
        if None in notes.values():
            self._own(_REMOVE_NOTE, [(key,) for key in notes if notes[key] is None], True)

    @property
    def _needs_preview(self) -> bool:
        return type(self).apply is not SQLiteDatabase.apply

    def _preview(self, command: Value, index: int) -> None:
        """See `IPreviewingStateMachine`."""
        has_foreign_keys, self._rules_version = True, self._builtin_version()
        with suppress(CommandError):
            if self._rules_version >= 4 and (found := migration_of(statements_of(command)[0])):
                has_foreign_keys = found.has_foreign_keys
        self._set_up_connection(has_foreign_keys, index)

    def _needs_screening(self, payload: bytes) -> bool:
        """Return whether `_screened` may refuse a command even if all members have one SQLite."""
        return may_need_advice(payload)

    def _screened(self, command: Value, version: int, engines: Mapping[str, str]) -> Value:
        """Return `command`, or a refusal to append in its place."""
        if builtin_version(version, self._version_steps) < 5:
            return command
        # An own `apply` may convert the command first.
        if not self._needs_preview and (reason := advice_on(command)):
            return ["refused", reason]
        with suppress(CommandError):
            statements = (sql for sql, _ in statements_of(command)[0])
            if engines and (reason := missing_function(statements, engines)):
                return ["refused", reason]
        return command

    def _apply_entry(self, command: Value, context: Context) -> Value:
        """Run the `apply` of a subclass, which may run several commands and queries."""
        if self._entry is not None:
            return type(self).apply(self, command, context)
        self._entry, count = context, len(self._done)
        try:
            return type(self).apply(self, command, context)
        except Exception as error:
            # A node that stops commits nothing, and its database may be unusable.
            is_result = not isinstance(error, NodeFailed) and not is_local_fault(error)
            has_written = len(self._done) > count and _open(self._database).in_transaction
            if is_result and has_written and self._rules_version >= 5:
                del self._done[count:]
                self._take_back(has_savepoint=False)
            raise
        finally:
            self._entry = None

    def apply(self, command: Value, context: Context) -> Value:
        """Run a command's SQL statements atomically; the module docstring lists the commands."""
        self._rules_version = builtin_version(self.active_version, self._version_steps)
        match command:
            case ["refused", str(reason)] if self._rules_version >= 5:
                raise CommandError("sql", reason)
        statements, is_single = statements_of(command)
        if len(statements) > MOST_STATEMENTS and self._rules_version >= 5:
            text = f"a command may have {MOST_STATEMENTS} statements; split it into several"
            raise CommandError("too-large", text)
        try:
            results = self._apply(statements, context)
        except StateMachineFailed as failure:
            if ids.is_full(failure) and isinstance(cause := failure.__cause__, sqlite3.Error):
                raise local_failure(cause, self._directory) from cause
            raise
        except (RaftError, MemoryError):
            raise
        except Exception as error:
            # Of the `OSError`s, the node itself stops only for those with an errno.
            if is_local_fault(error) if isinstance(error, OSError) else self._rules_version < 4:
                raise
            # No statement causes this, but the handler of a signal may.
            raise StateMachineFailed(f"{type(error).__name__} interrupted a command") from error
        finally:
            self._callbacks.check()
        return results[0] if is_single else results

    def _apply(self, statements: list[Statement], context: Context) -> list[Value]:
        index, migration = context.index, None
        if self._rules_version >= 4:
            migration = migration_of(statements, index != self._index_without_keys)
        self._set_up_connection(migration is None or migration.has_foreign_keys, index)
        command = _Command(index, statements, migration, self._rules_version)
        self._log.begin(context)
        try:
            results = self._attempt(command)
        except Unclear:
            self._log.repeat(self._log.recorded)
            results = self._attempt(command, is_exact=True)
        self._done.append((command, self._log.recorded))
        return results

    def _set_up_connection(self, has_foreign_keys: bool, index: int) -> None:
        """Make the changes to the connection that SQLite allows only between transactions.

        A subclass may run several commands for one entry. They are in one transaction, so foreign
        keys can be turned off only before the first one, and stay off for the others.
        """
        if self._postponed_index >= 0:
            raise NeedsNewBatch
        # Earlier versions allowed `CREATE TABLE temp.x`, whose table a restarted node lacks.
        is_stale = False
        if self._rules_version < 4:
            self._may_have_temporary = True
        elif self._may_have_temporary:
            is_stale = self._may_have_temporary = bool(self._own(_ANY_TEMPORARY))
        is_stale = is_stale or _open(self._functions).is_outdated
        if has_foreign_keys != self._has_foreign_keys or is_stale:
            self._change_connection(has_foreign_keys, is_stale, index)
        if not has_foreign_keys:
            self._index_without_keys = index

    def _change_connection(self, has_foreign_keys: bool, is_stale: bool, index: int) -> None:
        if is_in_batch := _open(self._database).in_transaction:
            if self._done and self._done[-1][0].index == index:
                raise CommandError(
                    "sql",
                    "PRAGMA foreign_keys = OFF follows other statements of the same entry; let the "
                    "subclass run the migration first",
                )
            if self._done:
                self._postponed_index = index
                raise NeedsNewBatch
            self._own("ROLLBACK")
        if is_stale:
            if _open(self._queries).is_lost:
                # A new connection would make an empty database.
                raise StateMachineFailed(f"{self.path} was deleted or moved; start the node again")
            self._disconnect()
            self._connect()
        self._own(f"PRAGMA foreign_keys = {has_foreign_keys}")
        self._has_foreign_keys = has_foreign_keys
        if is_in_batch:
            self._own("BEGIN IMMEDIATE")

    def _attempt(
        self, command: _Command, is_exact: bool = False, is_cleared: bool = False
    ) -> list[Value]:
        # The first command of a batch needs no savepoint, since the transaction can be rolled back.
        has_savepoint = (
            bool(self._done) or command.version < 4 or not _open(self._database).in_transaction
        )
        if has_savepoint:
            self._own("SAVEPOINT command")
        self._suspects.clear()
        try:
            results = self._run(command, is_exact)
        except BaseException as error:
            full = ids.is_full(error)
            if isinstance(error, StateMachineFailed) and not full:
                raise
            self._take_back(has_savepoint)
            if full and self._lacks_ids(command):
                raise CommandError("sql", "the largest id of a table was used") from error
            raise
        if self._suspects and not is_cleared:
            suspects = sorted(self._suspects)
            self._take_back(has_savepoint)
            if self._meets_guard(command, suspects, "BEFORE", ids.HOLDS_THE_LARGEST):
                raise CommandError("sql", "a row was inserted behind the largest id of its table")
            self._log.repeat(self._log.recorded)
            return self._attempt(command, is_exact=True, is_cleared=True)
        if has_savepoint:
            self._own("RELEASE command")
        return results

    def _run(self, command: _Command, is_exact: bool) -> list[Value]:
        if self._rules_version < 2:
            return [self._run_unlimited(*each) for each in command.statements]
        count, migration = len(command.statements), command.migration
        results: list[Value] = []
        budget = ResultBudget.of_command(self._rules_version)
        # A cached statement keeps its step count from earlier runs, so the count may be too high by
        # up to this much.
        spare = 0 if is_exact else count * STEPS_BETWEEN
        self._steps = COMMAND_STEPS + spare
        self._ids.clear()
        self._checked.clear()
        try:
            steps = migration.steps(self._own, is_exact) if migration else command.statements
            for sql, given in steps:
                if self._rules_version >= 6 and (source := source_of(sql)):
                    if not is_exact:
                        # The query that measures the rows may be cached too.
                        spare, self._steps = spare + STEPS_BETWEEN, self._steps + STEPS_BETWEEN
                    refuse_product(source, partial(self._select, given), self._own, is_exact)
                results.append(self._run_inspected(sql, given, budget, is_exact))
                # Short statements never reach the progress handler.
                self.progress += 1
        except CommandError as error:
            if 0 <= self._steps < spare:
                raise Unclear from error
            # Which statement exhausts the steps depends on `spare`, so "too-long" does not name it.
            is_placed = count not in (1, len(results)) and error.reason != "too-long"
            if self._rules_version < 3 or not is_placed:
                raise
            place = f"statement {len(results) + 1} of {count}"
            raise CommandError(error.reason, f"{error.detail} ({place})") from error
        finally:
            left, self._steps = self._steps, math.inf
            if migration is not None and migration.legacy:
                self._own("PRAGMA legacy_alter_table = OFF")
        if left < spare:
            raise Unclear
        return results

    @contextmanager
    def _select(self, given: Parameters, sql: str, is_exact: bool) -> Iterator[Selected]:
        """Run a query under the rules of a command, whose steps it uses up; see `products`."""
        is_new = is_exact or sql not in self._known
        inspected = self._inspected = self._inspect(sql, is_exact)
        with closing(raw_rows(_open(self._database), inspected.text, given)) as rows:
            yield rows, inspected.read if is_new else None

    def _run_unlimited(self, sql: str, given: Parameters) -> Value:
        refuse_words(sql)
        return self._execute(sql, given, ResultBudget())

    def _run_inspected(
        self, sql: str, given: Parameters, budget: ResultBudget, is_exact: bool
    ) -> Value:
        functions = _open(self._functions)
        functions.refusal = ""
        functions.used_now.clear()
        inspected = self._inspected = self._inspect(sql, is_exact)
        try:
            result = self._execute(inspected.text, given, budget)
        except CommandError as error:
            # Python never uses a prepared statement again after it failed.
            self._known.pop(sql, None)
            reason = functions.refusal or inspected.denial
            if self._rules_version < 3 or error.reason != "sql" or not reason:
                raise
            raise CommandError("sql", f"SQLITE_ERROR: {reason}") from error
        if inspected.verb not in ("insert", "replace", "update", "delete"):
            # Any other statement may have changed the schema.
            self._ids.clear()
            self._checked.clear()
        if reason := inspected.check_ids(self._own, self._ids, self._checked):
            self._known.pop(sql, None)
            raise CommandError("sql", reason) if is_exact or self._rules_version < 4 else Unclear
        if result["changes"] > 1 and self._rules_version >= 4:
            self._suspects.update(ids.may_have_random_ids(self._own, inspected))
        if functions.used_now and (
            reason := inspected.stored_present(self._own, functions.used_now)
        ):
            raise CommandError("sql", reason) if is_exact else Unclear
        if self._rules_version < 5:
            budget.take(0, RESULT_BYTES)
        return result

    def _inspect(self, sql: str, is_exact: bool) -> Inspected:
        """Return the `Inspected` record for `sql`, from the cache unless `is_exact` is true.

        A new record has a unique text, so that SQLite prepares and authorizes the statement again.
        Raises `CommandError` if the text alone shows that the statement is not allowed.
        """
        found = None if is_exact else self._known.pop(sql, None)
        if found is None or found.version != self._rules_version:
            for refuse in TEXT_CHECKS[self._rules_version]:
                refuse(sql)
            self._count += 1
            text = f"/*{self._secret}{self._count}*/{sql}"
            failing = _open(self._functions).failing
            found = Inspected(text, failing, self._rules_version, verb_of(sql))
        if len(sql) <= LONG_TEXT and not is_exact:
            self._known[sql] = found
            if len(self._known) > KEPT_STATEMENTS:
                del self._known[next(iter(self._known))]
        return found

    def _execute(self, sql: str, parameters: Parameters, budget: ResultBudget) -> dict[str, Any]:
        database = _open(self._database)
        before = database.total_changes
        rows, _, rowcount, last_id = (run if self._rules_version < 4 else run_portably)(
            database, sql, parameters, budget
        )
        # SQLite's counter has 32 bits and starts with the process.
        changes = (database.total_changes - before) % 2**32
        if self._rules_version < 5:
            return {"changes": changes, "rows": rows}
        inspected = self._inspected
        # Python has no count for such a statement, and a later version must give the same result.
        rowcount = -1 if inspected.verb == "with" else rowcount
        inspected.only_id = last_id if changes == rowcount == 1 else None
        return {"changes": changes, "rowcount": rowcount, "rows": rows}

    def _take_back(self, has_savepoint: bool) -> None:
        """Undo the current command, and keep the effects of the batch's earlier commands.

        If a writing statement is interrupted, uses OR ROLLBACK or runs out of space, SQLite may
        roll back the whole transaction (sqlite.org/lang_transaction.html, 3.1). The batch's earlier
        commands then run again, with the same values from their contexts.
        """
        if _open(self._database).in_transaction:
            if has_savepoint:
                self._own("ROLLBACK TO command")
                self._own("RELEASE command")
                return
            self._own("ROLLBACK")
        self._own("BEGIN IMMEDIATE")
        # After a failed ALTER TABLE, SQLite keeps the schema that was rolled back until it reads.
        self._own("SELECT 1 FROM sqlite_schema LIMIT 1")
        version = self._rules_version
        try:
            for command, recorded in self._done:
                self._rules_version = command.version
                self._log.repeat(recorded)
                self._run(command, is_exact=True)
        except CommandError as error:
            raise StateMachineFailed(
                f"after a rollback, an earlier command failed when it was repeated: {error}"
            ) from error
        finally:
            self._rules_version = version

    def _lacks_ids(self, command: _Command) -> bool:
        # With a BEFORE trigger SQLite checks more types in a STRICT table, which may fail first.
        tables, near = ids.autoincrementing(self._own), ids.IS_NEAR_THE_LARGEST
        return any(self._meets_guard(command, tables, time, near) for time in ("BEFORE", "AFTER"))

    def _meets_guard(self, command: _Command, tables: list[str], time: str, condition: str) -> bool:
        self._own("SAVEPOINT command")
        self._log.repeat(self._log.recorded)
        found = ids.meets_guard(
            self._own, tables, time, condition, lambda: self._run(command, True)
        )
        self._take_back(has_savepoint=True)
        return found

    # Queries.

    def quick_query(self, query: Value) -> Value:
        """Answer a small query from the committed rows; raise `LongQuery` for any other."""
        if type(self).query is not SQLiteDatabase.query:
            # A view would bypass what a subclass does with queries and answers.
            return self.query(query)
        return _open(self._queries).quick(query)

    def read_view(self) -> IReadView | None:
        """Return a view of the currently committed rows for long queries, or None if it must wait.

        SQLite cannot reset its `-wal` file while a view needs it. If views kept overlapping, the
        file would grow forever, so above `WAL_BYTES` a new view waits for the others to end.
        """
        queries = _open(self._queries)
        if not queries.is_lost and wal_of(self.path).stat().st_size > WAL_BYTES:
            # On a full disk the file cannot grow, and reads must go on.
            with suppress(StorageFull):
                done, frame_count = self._checkpoint()
                if done < frame_count and queries.view_count:
                    return None
        return queries.view(self._query_steps)

    def checksum_view(self) -> IChecksumView | None:
        """Return a view of the currently committed rows, for comparison with other nodes.

        Returns None while the database is closed, is being restored, or was deleted.
        """
        if self._database is None or self._database.in_transaction or _open(self._queries).is_lost:
            return None
        return ChecksumView(self.path, WAL_BYTES)

    def _checkpoint(self) -> tuple[int, int]:
        with as_lack_of_space(self._directory):
            ((_, frame_count, done),) = self._own("PRAGMA wal_checkpoint(PASSIVE)")
        return done, frame_count

    def query(self, query: Value) -> Value:
        """Answer a query in the caller's thread, within `QUERY_STEPS` and `QUERY_SECONDS`.

        Within the `apply` of a subclass, it sees all earlier writes, and has no limit of time.
        """
        steps = QUERY_STEPS if self._query_steps is None else self._query_steps
        if self._entry is not None:
            return self._query_in_entry(statement_of(query, is_logged=True), self._entry, steps)
        queries = _open(self._queries)
        with suppress(LongQuery):
            return queries.quick(query)
        with closing(queries.view(steps)) as view:
            timer = Timer(QUERY_SECONDS, view.interrupt)
            timer.start()
            try:
                return view.query(query, QUERY_SECONDS)
            finally:
                timer.cancel()
                timer.join()

    def _query_in_entry(self, statement: Statement, context: Context, steps: int) -> Value:
        """Answer a query on the connection of the commands, which alone sees the open batch."""
        functions, (sql, parameters) = _open(self._functions), statement
        self._rules_version, self._is_plan = self._builtin_version(), verb_of(sql) == "explain"
        self._log.begin(context)
        self._count += 1
        # A new text is authorized again, and its steps are counted from 0 on every node.
        text = f"/*{self._secret}{self._count}*/{sql}"
        functions.refusal, functions.is_query, self._steps = "", True, steps
        try:
            budget = ResultBudget.of_query()
            return answer_to(_open(self._database), (text, parameters), budget)
        except CommandError as error:
            if functions.refusal and error.reason == "sql":
                raise CommandError("sql", f"SQLITE_ERROR: {functions.refusal}") from error
            raise
        finally:
            functions.is_query, self._steps = False, math.inf
            self._callbacks.check()

    # Damage; see `IRepairableStateMachine`.

    def _damage_in(self, error: BaseException) -> str:
        finding = damage.finding_in(error)
        return finding and f"the database {self.path} is damaged ({finding})"

    def _damage_check(self) -> IDamageCheck | None:
        return None if _open(self._queries).is_lost else damage.PageCheck(self.path)

    def _mark_damaged(self, error: BaseException) -> None:
        damage.write_mark(self._directory, damage.finding_in(error))

    def _move_damaged_files(self) -> str:
        return str(damage.move_marked(self._directory) or "")

    # Snapshots.

    def snapshot(self) -> Iterator[bytes]:
        """Return an iterator over the bytes of the database file, as it is committed now."""
        if _open(self._queries).is_lost:
            return copy_of(_open(self._database))
        return snapshot_of(self.path, self._checkpoint)

    def restore(self, chunks: Iterator[bytes]) -> None:
        """Receive a snapshot's database, which replaces the current one at the next `commit`."""
        for _ in self._receiving(chunks):
            pass

    def restoring(self, chunks: Iterator[bytes]) -> Iterator[None]:
        """Restore like `restore`, but one chunk per step."""
        if type(self).restore is SQLiteDatabase.restore:
            yield from self._receiving(chunks)
        else:
            # The steps would bypass what a subclass does in `restore`.
            self.restore(chunks)

    def _receiving(self, chunks: Iterator[bytes]) -> Iterator[None]:
        path = self._path(self._generation + 1).with_suffix(".tmp")
        # A restore that has met a full disk may have left a journal, which would damage this copy.
        remove_database(path)
        yield from writing(path, chunks)
        # A database that cannot be read fails here, while the old one is still there.
        for index in self._clear_notes(path):
            yield
            self._rebuild_received(path, index)
        self._restored = path

    def _rebuild_received(self, path: Path, index: str) -> None:
        with self._received(path) as database:
            try:
                self._rebuild(database, index)
            except sqlite3.Error as error:
                # The check of the pages reports damage, with its remedy.
                if not damage.finding_in(error):
                    raise

    def _clear_notes(self, path: Path) -> list[str]:
        """Delete the notes in a snapshot's database; return the indexes that need a rebuild."""
        with self._received(path) as database:
            stale = computed_indexes.stale_indexes(database.execute)
            database.execute("DELETE FROM _raft_notes")
        return stale

    @contextmanager
    def _received(self, path: Path) -> Iterator[sqlite3.Connection]:
        """Open a snapshot's database. An error of SQLite is raised as `StateMachineFailed`."""
        try:
            with closing(_whole_connection(path)) as connection:
                yield connection
        except sqlite3.Error as error:
            # With this cause, it would count as damage of the node's own database.
            raise self._unreadable(error) from None

    def _unreadable(self, error: sqlite3.Error) -> StateMachineFailed:
        is_schema = damage.is_unknown_syntax(error)
        remedy = "; upgrade SQLite, or change that definition" if is_schema else ""
        return StateMachineFailed(f"{self.engine} cannot open the database: {error}{remedy}")

    def _checking(
        self, chunks: Iterator[bytes], unportable: list[str]
    ) -> Iterator[Callable[[], None] | None]:
        """See `IBackupCheckingStateMachine`."""
        kind = type(self)
        if (kind.restore, kind.restoring) != (SQLiteDatabase.restore, SQLiteDatabase.restoring):
            # The snapshots of this subclass may have a format of their own.
            return
        path = self._directory / f"backup-{secrets.token_hex(8)}.tmp"
        try:
            yield from writing(path, chunks)
            yield partial(damage.check_backup, path)
            for index in self._clear_notes(path):
                yield partial(self._rebuild_received, path, index)
            with self._received(path) as backup:
                unportable += unportable_definitions(backup.execute, self._own)
        finally:
            remove_database(path)

    def _move_to(self, restored: Path, notes: Mapping[bytes, bytes | None]) -> None:
        with closing(_whole_connection(restored)) as connection:
            connection.execute("BEGIN")
            connection.executemany(_STORE_NOTE, _stored_notes(notes))
            connection.execute("COMMIT")
        _sync(restored)
        self._restored = None
        # A subclass must let go of the old file too.
        self.close()
        old = self.path
        self._generation += 1
        while os.path.lexists(self.path):
            # Somebody else's file has that name.
            self._generation += 1
        restored.rename(self.path)
        _sync(self._directory)
        # On a full disk, the new connection needs the space of the old file.
        remove_database(old)
        close_unused_descriptors()
        # A subclass's `open` may not be able to run twice.
        self._connect()


def _stored_notes(notes: Mapping[bytes, bytes | None]) -> list[tuple[bytes, bytes]]:
    """Return the replica's notes that are not deleted, and the one that names this SQLite."""
    stored = [(key, value) for key, value in notes.items() if value is not None]
    stored.append((WRITER_KEY, writer_note(notes.get(PROGRESS_KEY))))
    return stored


def _open(opened: Opened | None) -> Opened:
    if opened is None:
        raise StateMachineFailed("the database is not open")
    return opened
