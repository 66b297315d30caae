"""The access file, tokens and keys are read as editors and shells save them."""

import pytest

from raft.errors import BadConfiguration
from raft.security.access import read_access
from raft.security.credentials import read_token
from raft.security.keys import _keys_in

TOKEN = "abcdefghijklmnopqrstuvwxyz"


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_each_form_gives_the_same_result(tmp_path, encoding, end):
    path = tmp_path / "file"
    path.touch(0o600)
    path.write_text('# Zürich\ndenied = ["writer/old"]\n', "utf-8")
    expected = read_access(str(path), "c")
    path.write_text(path.read_text("utf-8"), encoding, newline=end)
    assert read_access(str(path), "c") == expected
    path.write_text(f"{TOKEN}\n", encoding, newline=end)
    assert read_token(path) == TOKEN
    assert _keys_in(f"# Zürich{end}{32 * '07'}{end}".encode(encoding), "") == (32 * b"\7",)


def test_an_access_file_in_another_encoding_is_refused_with_the_remedy(tmp_path):
    path = tmp_path / "file"
    path.touch(0o600)
    path.write_text("# Zürich\ndenied = []\n", "cp1252")
    with pytest.raises(BadConfiguration, match="save the file as UTF-8"):
        read_access(str(path), "c")
