"""`renamed` and `retired` count wherever a class and its jobs are defined."""

from dataclasses import make_dataclass

import pytest

from raft.errors import BadConfiguration
from raft.objects.durable.queues.job_values import JobFacts, JobType
from tests.node.deployment import Deployment
from tests.objects.durable.releases import Release, module_of, with_keywords

SOURCE = """
@dataclass
class Alert:
    id: int
    title: str = ""
class App(Durable):
    rows: Table[int, Alert]
"""


def job_class(name, field):
    return make_dataclass(name, [(field, str, "")])


@pytest.mark.parametrize(("written", "read"), [("subject", "title"), ("title", "subject")])
@pytest.mark.parametrize(("tag", "name"), [("Alert", "Notice"), ("Notice", "Alert")])
@pytest.mark.parametrize("is_union", [False, True])
def test_a_worker_reads_a_job_under_any_of_its_names(written, read, tag, name, is_union):
    cls, plain = job_class(name, read), {written: "down", "$type": tag}
    reader = JobType(cls | job_class("Other", "text") if is_union else cls)
    facts = JobFacts(b"", renamed={"Notice": "Alert", "Notice.title": "subject"})
    assert reader.typed(plain, facts) == cls("down")


@pytest.mark.parametrize(("written", "read"), [("subject", "level"), ("level", "subject")])
def test_a_retired_field_of_a_job_is_not_taken_for_a_renamed_one(written, read):
    reader, plain = JobType(cls := job_class("Alert", read)), {written: "x", "$type": "Alert"}
    assert reader.typed(plain, JobFacts(retired=["Alert.subject"])) == cls()
    with pytest.raises(ValueError, match="retired"):
        reader.typed(plain)


@pytest.mark.slow
def test_the_pending_jobs_of_a_class_that_has_moved_with_its_mixin_are_checked():
    source = SOURCE.replace("rows: Table[int, Alert]", "pass")
    first, second = map(module_of, (source, source.replace("id: int", "id: int; channel: int")))
    with Deployment(type("App", (first.App,), {}), nodes=1) as cluster:
        cluster.write(["do", {"code": "self.enqueue('alerts', Alert(1))"}])
        del first.Alert
        with pytest.raises(BadConfiguration, match="channel"):
            cluster.deploy(type("App", (second.App,), {}))


@pytest.mark.slow
def test_a_method_of_a_second_mixin_answers_to_its_former_name(logged_texts):
    module = module_of("""
        class Accounts(Durable, renamed={"users": "people"}):
            users: int = 0
        class Alerts(Durable, renamed={"total": "count", "sent": "done"}):
            sent: int = 7
            @query
            def total(self) -> int: return self.sent
        class App(Accounts, Alerts):
    """)
    with Deployment(module.App, nodes=1) as cluster:
        assert cluster.read(["count"]) == cluster.read(["total"]) == 7
    assert {each.split()[0] for each in logged_texts if "`renamed`" in each} == {"'sent'"}


@pytest.mark.parametrize(
    ("renamed", "warns"),
    [
        ({"rows": "lines", "lines": "items", "do": "run"}, False),
        ({"Alert": "Notice", "Notice.id": "number", "Alert.title": "subject"}, False),
        ({"lines": "rows"}, True),
        ({"title": "subject"}, True),
        ({"Alert.titel": "subject"}, True),
    ],
)
def test_an_entry_that_names_nothing_is_reported(renamed, warns, logged_texts):
    Release(with_keywords(SOURCE, renamed=renamed))
    assert any("names no field" in each for each in logged_texts) is warns
