"""An older caller's nested record never gets the values of a record that may be another one."""

import pytest

from raft.errors import CommandError
from tests.objects.durable.releases import Release, module_of
from tests.objects.durable.test_other_callers import caller

SOURCE = """
@dataclass
class Email:
    address: str
    # field
@dataclass
class Phone:
    number: str
@dataclass
class Contact:
    label: str
    within: {inner}
@dataclass
class User:
    name: str
    part: {outer}
class App(Durable):
    users: Table[int, User]
    @command
    def save(self, user: User) -> None: self.users[1] = {stored}
    @query
    def find(self) -> User: return self.users[1]
"""
REFUSAL = r"newer-field: this call would reset Email\.verified, .*; deploy this caller\)"


def deployed(value, outer, inner="str", stored="user"):
    """Return a node with `value` in a row, and a function that saves one as an older caller."""
    source = SOURCE.format(outer=outer, inner=inner, stored=stored)
    node = Release(source.replace("# field", "verified: bool = False"))
    node.do(f"self.users[1] = User('a', {value})")
    proxy, user = caller(old := module_of(source), node)
    return node, lambda code: proxy.save(user("b", eval(code, vars(old))))


@pytest.mark.parametrize("stored", ["user", "copy.deepcopy(user)"])
@pytest.mark.parametrize(
    ("hint", "form"),
    [
        ("Email", "{}"),
        ("Email | None", "{}"),
        ("Email | Phone", "{}"),
        ("Email | dict[str, int]", "{}"),
        ("tuple[int, Email]", "(1, {})"),
    ],
)
def test_it_keeps_a_lacked_field_only_if_it_is_unchanged(hint, form, stored):
    node, save = deployed(kept := form.format("Email('x', True)"), hint, stored=stored)
    with pytest.raises(CommandError, match=REFUSAL):
        save(form.format("Email('y')"))
    save(form.format("Email('x')"))
    assert node.proxy.find() == node.value(f"User('b', {kept})")


def test_it_may_change_if_no_stored_value_is_at_stake():
    node, save = deployed("Email('x')", "Email")
    save("Email('y')")
    assert node.proxy.find().part == node.value("Email('y')")


def test_the_command_may_decide_the_field():
    stored = "user; user.part.verified = False"
    node, save = deployed("Email('x', True)", "Email", stored=stored)
    save("Email('y')")
    assert node.proxy.find().part == node.value("Email('y')")


@pytest.mark.parametrize("hint", ["Email", "Email | Phone", "Email | dict[str, int]"])
def test_a_value_of_a_dict_has_a_key_as_a_row_has(hint):
    node, save = deployed("{'home': Email('x', True)}", f"dict[str, {hint}]")
    save("{'home': Email('y')}")
    assert node.proxy.find().part == node.value("{'home': Email('y', True)}")


@pytest.mark.parametrize(
    ("hint", "form"),
    [("Email", "{}"), ("list[Email]", "[{}]"), ("dict[str, Email]", "{{'k': {}}}")],
)
def test_a_changed_record_inherits_nothing_at_any_depth(hint, form):
    kept, given = form.format("Email('x', True)"), form.format("Email('x')")
    node, save = deployed(f"Contact('home', {kept})", "Contact", hint)
    with pytest.raises(CommandError, match=REFUSAL):
        save(f"Contact('work', {given})")
    save(f"Contact('home', {given})")
    assert node.proxy.find().part == node.value(f"Contact('home', {kept})")


def test_a_loaded_record_can_be_edited_in_place():
    node, _ = deployed("Email('x', True)", "Email")
    old, _ = caller(module_of(node.source.replace("verified: bool = False", "")), node)
    (user := old.find()).part.address = "y"
    old.save(user)
    assert node.proxy.find().part == node.value("Email('y', True)")
