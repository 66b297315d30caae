"""HTTP and plain callers cannot send a field that a migration has replaced."""

import json

import pytest

from raft.codec import PLAIN
from raft.errors import BadCommand, CommandError
from raft.ops.api.routes import routes_of
from tests.objects.durable.releases import Release, with_keywords

FIRST = """
@dataclass
class User:
    name: str
    can_write: bool = True
    fax: int = 0
class App(Durable):
    users: Table[int, User]
    @command
    def save(self, user: User) -> None: self.users[1] = user
    @query
    def greet(self, user: User) -> str: return user.name
"""
MIGRATION = """
    @migration(2)
    def roles(self) -> None:
        convert_rows(self.users, lambda it: User(it["name"], "rw"[it["can_write"]], it["fax"]))
"""
SECOND = FIRST.replace("can_write: bool = True", "role: str = 'w'") + MIGRATION
REFUSAL = "User has no field can_write since a migration; deploy this caller"


def over_http(node, name, /, **user):
    route = routes_of(node.machine.http_methods())[f"/v1/methods/{name}"]
    words = PLAIN.decode(route.request(json.dumps({"user": user}).encode()))
    return getattr(node, route.kind)(words)


def plainly(node, name, /, **user):
    return (node.write if name == "save" else node.read)([name, {"user": user}])


def second(source=SECOND, **keywords):
    first = Release(FIRST).do("self.users[1] = User('a', False)")
    return first.then(with_keywords(source, version=2, **keywords))


@pytest.mark.parametrize("send", [over_http, plainly])
@pytest.mark.parametrize("retired", [[], ["User.can_write"]])
@pytest.mark.parametrize("name", ["b", [1]], ids=["same types", "other types"])
def test_a_command_is_refused_even_after_the_migration_is_deleted(send, retired, name):
    source = SECOND
    if name != "b":
        source = source.replace("name: str", "name: list[int]").replace('it["name"]', "[0]")
    (node := second(source, retired=retired)).migrate()
    for each in node, node.then(node.source.partition("    @migration")[0]):
        with pytest.raises((BadCommand, CommandError), match="User has no field can_write"):
            send(each, "save", name=name, can_write=False)
        assert each.see("self.users[1].role") == "r"


@pytest.mark.parametrize("send", [over_http, plainly])
def test_a_command_is_refused_that_would_wait_for_the_migration(send):
    with pytest.raises((BadCommand, CommandError), match=REFUSAL):
        send(second(), "save", name="b", can_write=False)


@pytest.mark.parametrize("send", [over_http, plainly])
def test_a_query_and_a_field_that_is_deleted_later_are_accepted(send):
    (node := second()).migrate()
    node = node.then(node.source.replace("fax: int = 0", ""))
    assert send(node, "greet", name="b", can_write=False) == "b"
    send(node, "save", name="b", fax=555)
    assert node.see("self.users[1].name") == "b"


@pytest.mark.parametrize("send", [over_http, plainly])
@pytest.mark.parametrize("retired", [[], ["User.fax"]])
def test_a_deleted_field_that_no_migration_names_is_accepted(send, retired):
    source = SECOND.replace("fax: int = 0", "").replace(', it["fax"]', "")
    (node := second(source, retired=retired)).migrate()
    send(node, "save", name="b", fax=555)
    assert node.see("self.users[1].name") == "b"


MOVING = """
    @model_validator(mode="before")
    @classmethod
    def move(cls, given):
        return given | {"role": "rw"[given.pop("can_write")]} if "can_write" in given else given
"""


@pytest.mark.parametrize("send", [over_http, plainly])
@pytest.mark.parametrize("validator", ["", MOVING], ids=["left", "moved"])
def test_a_model_with_extra_fields_takes_it_only_to_move_it(send, validator):
    head = "from pydantic import BaseModel, model_validator\nclass User(BaseModel, extra='allow'):"
    first = FIRST.replace("@dataclass\nclass User:", head)
    source = first.replace("can_write: bool = True", "role: str = 'w'" + validator)
    source += MIGRATION.partition("User(")[0] + '{"role": "rw"[it["can_write"]]})'
    node = Release(first).do("self.users[1] = User(name='a')")
    (node := node.then(with_keywords(source, version=2))).migrate()
    if validator:
        send(node, "save", name="b", can_write=False)
        assert node.see("self.users[1].role") == "r"
    else:
        with pytest.raises(
            (BadCommand, CommandError), match="no field can_write since a migration"
        ):
            send(node, "save", name="b", can_write=False)


@pytest.mark.parametrize("send", [over_http, plainly])
def test_a_name_counts_only_for_the_tables_of_its_own_migration(send):
    table = "    users: Table[int, User]\n"
    first = FIRST.replace(table, table + "    offices: Table[int, dict[str, int]]\n")
    source = (
        first.replace("fax: int = 0", "")
        + """
    @migration(2)
    def numbers(self) -> None: convert_rows(self.offices, lambda it: {"fax": it["fax"] + 1})
    @migration(3)
    def names(self) -> None: convert_rows(self.users, lambda it: {"name": it["name"].title()})
"""
    )
    node = Release(first).do("self.users[1] = User('a')")
    (node := node.then(with_keywords(source, version=3))).migrate()
    send(node, "save", name="b", fax=555)
    assert node.see("self.users[1].name") == "b"
