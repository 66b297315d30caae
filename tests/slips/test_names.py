"""Each public name that takes arguments is in a table of slips, or is exempt for a reason."""

import re
from pathlib import Path

from tests.compat.offered import names

EXEMPT = {
    "a record or an error that txraft makes for the program": """
        BlockingBulkWrite BulkWrite CommandError Configuration ConfigurationCommitted Context
        OpenedSession Role RoleChanged ServingEnded SessionCall SavedSession Indexed ReadTerms
        Elected HistoryGone KeyChange KeyEntry LimitReached BrokenReference Change Duplicate
        MachineFault Report Verdict NodeConfig CommandFailed NotLeader ReadinessChanged Timeout
        after because""",
    "made by a method of Coordination, whose row has the slips": """
        Election Hold Item Lease Lock SharedCounter Watch WorkQueue Counter Queue Succession""",
    "called by a node, or by the author of a state machine or a client for experts": """
        CoordinationMachine KeyValueStore SQLiteDatabase Overlaid packed unpacked Replica Kind
        encode encode_commands encode_version Options makeService Numbering Recorder Model check
        agreed is_voter majority member checked_seconds note_peers park read_batch take_cluster_id
        write_anywhere decode decode_long decode_result arguments_for limited replayed_by again
        answered next begin end contradiction is_idle matters planned put_back""",
    "a call of a ProcessCluster, which shows a slip at once": """
        credentials start statuses wait_for_leader wait_until_equal""",
    "it refuses a slip with the words of make_node, and ends the process": "NodeProcess",
    "inherited from Python": "add_note with_traceback",
    "inherited from Twisted": "setName setServiceParent addService getServiceNamed removeService",
}
WITH_METHODS = """CoordinationMachine KeyValueStore SQLiteDatabase Overlaid Replica Kind
    Options""".split()


def test_each_public_name_has_a_row():
    tables = "".join(
        Path(__file__).with_name(name).read_text() for name in ("calls.py", "test_wrong_turns.py")
    )
    known = {*re.findall(r"(\w+)[(,)]", tables), *" ".join(EXEMPT.values()).split()}
    missing = set()
    for name, arguments in names().items():
        *_, owner, own = name.split(".")
        is_called = any(each[0] != "self" for each in arguments or ())
        # Newer versions of Python find a signature for an interface, which no program calls.
        is_called &= not re.match("I[A-Z]", own)
        spellings = {own, re.sub("^(Async|Blocking)(?!Client|Coordination|Node|Proxy)", "", own)}
        if is_called and owner not in WITH_METHODS and known.isdisjoint(spellings):
            missing.add(name)
    assert not missing, sorted(missing)
