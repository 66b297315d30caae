"""An older caller's nested record never gets the values of a record that may be another one."""

import pytest

from raft.errors import CommandError
from raft.objects import BlockingProxy
from tests.objects.durable.releases import Release, module_of
from tests.objects.durable.test_other_callers import caller

SOURCE = """
from collections import deque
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


def deployed(value, outer, inner="str", stored="user", source=SOURCE):
    """Return a node with `value` in a row, and a function that saves one as an older caller."""
    source = source.format(outer=outer, inner=inner, stored=stored)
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


@pytest.mark.parametrize(
    ("hint", "former", "given", "expected"),
    [
        ("list[Email]", "[X]", "[Email('w'), Email('x'), Y]", "[Email('w'), X, Y]"),
        ("deque[Email]", "deque([X])", "deque([Email('x'), Y])", "deque([X, Y])"),
        ("dict[int, Email | Phone]", "{1: X}", "{1: Y}", "{1: Email('y', True)}"),
        ("list[Email] | Phone", "[X]", "[Email('x'), Y]", "[X, Y]"),
        ("dict[str, Email]", "{'k': X}", "{'j': Y, 'k': Y}", "{'j': Y, 'k': Email('y', True)}"),
        ("dict[str, list[Email]]", "{'k': [X]}", "{'k': [Email('x'), Y]}", "{'k': [X, Y]}"),
    ],
)
def test_a_record_may_extend_its_lists_and_dicts_of_records(hint, former, given, expected):
    former, given, expected = (
        each.replace("X", "Email('x', True)").replace("Y", "Email('y')")
        for each in (former, given, expected)
    )
    node, save = deployed(f"Contact('home', {former})", "Contact", hint)
    with pytest.raises(CommandError, match=REFUSAL):
        save(f"Contact('work', {given})")
    save(f"Contact('home', {given})")
    assert node.proxy.find().part == node.value(f"Contact('home', {expected})")


@pytest.mark.parametrize(
    ("hint", "former", "given"),
    [
        ("list[Email]", "[Email('x', True), Email('y')]", "[Email('x'), Email('z')]"),
        ("dict[int, Email]", "{1: Email('x', True), 2: Email('y')}", "{1: Email('x')}"),
    ],
)
def test_a_record_that_lacks_a_former_item_may_be_a_new_one(hint, former, given):
    _, save = deployed(f"Contact('home', {former})", "Contact", hint)
    with pytest.raises(CommandError, match=REFUSAL):
        save(f"Contact('home', {given})")


@pytest.mark.parametrize("hint", ["Contact", "Contact | Phone", "Contact | dict[str, int]"])
def test_a_changed_field_that_holds_a_record_is_no_extension(hint):
    source = SOURCE.replace("label: str", "label: Phone | Email")
    node, save = deployed("Contact(Phone('1'), Email('x', True))", hint, "Email", source=source)
    with pytest.raises(CommandError, match=REFUSAL):
        save("Contact(Phone('2'), Email('x'))")
    save("Contact(Phone('1'), Email('x'))")
    assert node.proxy.find().part.within.verified


@pytest.mark.parametrize(
    ("hint", "former", "equal", "other"),
    [
        ("dict[str, int]", "{'a': 1, 'b': 2}", "{'b': 2, 'a': 1}", "{'a': 1, 'b': 2, 'c': 3}"),
        ("Decimal", "Decimal('9.50')", "Decimal('9.5')", "Decimal('9.51')"),
        ("list[Decimal]", "[Decimal('1.0')]", "[Decimal(1)]", "[Decimal(1), Decimal(2)]"),
        ("dict[int, Decimal]", "{1: Decimal('1.0')}", "{1: Decimal(1)}", "{2: Decimal(1)}"),
        ("str", "'9.50'", "'9.50'", "'9.5'"),
        ("float", "float('nan')", "float('nan')", "0.0"),
        ("set[float]", "{float('nan')}", "{float('nan')}", "{0.0}"),
    ],
)
def test_equal_values_count_whatever_their_encoding(hint, former, equal, other):
    source = SOURCE.replace("address: str", f"address: {hint}")
    node, save = deployed(f"Email({former}, True)", "Email", source=source)
    with pytest.raises(CommandError, match=REFUSAL):
        save(f"Email({other})")
    save(f"Email({equal})")
    assert node.proxy.find().part.verified


def edited(hint, former, code, argument="Email"):
    """Return a node with a contact, and a function that runs `code` for an older caller."""
    source = SOURCE.replace("user: User", f"given: {argument}").replace(
        "self.users[1] = {stored}", f"user = self.users[1]; contact = user.part; {code}"
    )
    source = source.format(outer="Contact", inner=hint)
    node = Release(source.replace("# field", "verified: bool = False"))
    node.do(f"self.users[1] = User('a', Contact('home', {former}))")
    proxy, _ = caller(old := module_of(source), node)
    return node, lambda code: proxy.save(eval(code, vars(old)))


@pytest.mark.parametrize(
    ("hint", "form", "place", "address"),
    [("Email", "{}", "within", "x"), ("dict[int, Email]", "{{1: {}}}", "within[1]", "y")],
)
def test_a_record_that_the_command_edits_in_place_is_no_new_one(hint, form, place, address):
    code = f"contact.{place} = given; contact.label += '!'"
    node, save = edited(hint, form.format("Email('x', True)"), code)
    save(f"Email({address!r})")
    expected = form.format(f"Email({address!r}, True)")
    assert node.proxy.find().part == node.value(f"Contact('home!', {expected})")


@pytest.mark.parametrize(
    ("code", "given"),
    [
        ("contact.within = given; contact.label += '!'", "Email('y')"),
        ("user.part = Contact('work', given)", "Email('x')"),
        ("vars(contact).update(vars(given))", "Contact('work', Email('x'))"),
    ],
)
def test_a_command_that_may_store_a_new_record_is_refused(code, given):
    _, save = edited("Email", "Email('x', True)", code, given.partition("(")[0])
    with pytest.raises(CommandError, match=REFUSAL):
        save(given)


def test_a_loaded_record_can_be_edited_in_place():
    node, _ = deployed("Email('x', True)", "Email")
    old, _ = caller(module_of(node.source.replace("verified: bool = False", "")), node)
    (user := old.find()).part.address = "y"
    old.save(user)
    assert node.proxy.find().part == node.value("Email('y', True)")


def test_a_longer_list_of_other_values_is_no_extension():
    source = SOURCE.replace("label: str", "label: list[str]")
    _, save = deployed("Contact(['a'], Email('x', True))", "Contact", "Email", source=source)
    with pytest.raises(CommandError, match=REFUSAL):
        save("Contact(['a', 'b'], Email('x'))")


FORMS = """
@dataclass
class Form:
    name: str
    # field
@dataclass
class Cart:
    note: str = ""
class App(Durable):
    carts: Table[int, Cart]
    @command
    def save(self, form: Form) -> None: %s
"""


@pytest.mark.parametrize(
    "code",
    [
        "self.carts[1] = Cart(form.note)",
        # No further run with another value in the argument would show this dependence.
        "self.carts[1].note = form.note if form.note == 'other' else ''",
    ],
)
def test_a_lacked_field_resets_no_field_of_that_name_in_another_class(code):
    node = Release(FORMS.replace("# field", "note: str = ''") % code)
    node.do("self.carts[1] = Cart('a')")
    old = module_of(FORMS % "pass")
    with pytest.raises(CommandError, match=r"reset Cart\.note"):
        type("Old", (BlockingProxy, old.App), {})(node).save(old.Form("x"))
    assert node.see("self.carts[1].note") == "a"
