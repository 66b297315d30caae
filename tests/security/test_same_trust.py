"""Nodes and all clients read the same PEM files, and trust the same certificates.

The asyncio client uses the TLS of the Twisted one; the blocking client has that of `ssl`.
"""

from __future__ import annotations

import re
import tempfile
import textwrap
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from twisted.internet.defer import Deferred

from raft import Credentials, NodeCredentials
from raft.blocking.tls import SocketTls
from raft.errors import BadConfiguration, PeerRefused
from raft.security import authority
from raft.security.authority import Authority
from raft.security.names import Principal
from raft.security.private_files import write_private
from raft.transport.tls.client_side import ClientTls
from raft.transport.tls.node_side import NodeContexts
from tests.node.running import outcome
from tests.security.blocking_steps import LOOPBACK, id_at

pytestmark = [pytest.mark.integration, pytest.mark.deadline(60)]

PEM = serialization.Encoding.PEM


def ca(name: str, signer: Authority | None = None) -> Authority:
    """Return a company's CA, which may sign further ones."""
    key, subject = ec.generate_private_key(ec.SECP256R1()), authority._subject("company", name)
    model = authority._draft(subject, key, -1, 1, signs=True).issuer_name(subject)
    model = model.sign(key, hashes.SHA256())
    draft = x509.CertificateBuilder(
        signer.certificate.subject if signer else subject,
        subject,
        key.public_key(),
        model.serial_number,
        model.not_valid_before_utc,
        model.not_valid_after_utc,
    ).add_extension(x509.BasicConstraints(True, None), critical=True)
    return Authority("demo", key, draft.sign(signer.key if signer else key, hashes.SHA256()))


def saved(path: Path, content: bytes) -> Path:
    write_private(path, content)
    return path


async def answers(nodes, node, who: Credentials, host: str = "127.0.0.1") -> list[bool]:
    """Return whether the Twisted client and the blocking client get through."""
    address = f"{host}:{node.client_port.getHost().port}"
    found = [
        await outcome(nodes.client(who).status(address)),
        await outcome(Deferred.fromCoroutine(id_at(address, tls=who))),
    ]
    assert all(isinstance(each, str | dict | PeerRefused) for each in found), found
    return [not isinstance(each, PeerRefused) for each in found]


def rewrapped(text: str) -> str:
    def wrap(body: re.Match[str]) -> str:
        return textwrap.fill("".join(body[0].split()), 76) + "\n"

    return re.sub(r"(?m)(^[^-\n]+\n)+", wrap, text)


FORMS = {
    "joined without line ends": lambda text: text.replace("-\n-", "--").rstrip(),
    "CRLF": lambda text: text.replace("\n", "\r\n"),
    "CR": lambda text: text.replace("\n", "\r"),
    "byte order marks": lambda text: text.replace("-----BEGIN", "\ufeff-----BEGIN"),
    "one line": lambda text: text.replace("\n", " "),
    "no white space": lambda text: text.replace("\n", ""),
    "indented": lambda text: textwrap.indent(text, "    "),
    "blank lines": lambda text: text.replace("\n", " \n\n"),
    "76 columns": rewrapped,
    "comments": lambda text: text.replace("-----BEGIN", "subject=CN = é\n-----BEGIN"),
    "other blocks": lambda text: (
        f"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n{text}"
        "-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----\n"
    ),
}


@pytest.mark.parametrize("form", FORMS)
async def test_all_read_a_file_whose_line_breaks_have_changed(nodes, form, monkeypatch):
    (temporary := nodes.path / "temporary").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(temporary))
    team = ca("team", root := ca("root"))

    def written(name: str, content: bytes) -> Path:
        return saved(nodes.path / name, FORMS[form](content.decode()).encode())

    written("authorities.pem", ca("other").public_pem + root.public_pem)
    own, client = (
        written(f"{id}.pem", team.issue(Principal("demo", role, id)) + team.public_pem)
        for role, id in (("peer", "a"), ("reader", "x"))
    )
    node = nodes.start("a", tls=NodeCredentials(own))
    assert await answers(nodes, node, Credentials(client)) == [True, True]
    assert not list(temporary.iterdir())


def locked(form: serialization.PrivateFormat) -> bytes:
    encryption = serialization.BestAvailableEncryption(b"secret")
    return ca("any").key.private_bytes(PEM, form, encryption)


BEGIN = b"-----BEGIN CERTIFICATE-----\n"
EMPTY = BEGIN + b"AAAA\n-----END CERTIFICATE-----\n"
WRONG = [
    ("no readable certificate", lambda key, _: key),
    ("no private key", lambda _, certificate: certificate),
    ("cut off", lambda key, certificate: key + certificate + certificate[:-40]),
    ("cut off", lambda key, certificate: key + certificate[:-40] + certificate),
    ("damaged", lambda key, certificate: key + certificate + EMPTY),
    ("key cannot be read", lambda key, certificate: key[:-40] + certificate),
    ("does not match", lambda key, _: key + ca("other").public_pem),
    ("passphrase", lambda _, each: locked(serialization.PrivateFormat.PKCS8) + each),
    ("passphrase", lambda _, each: locked(serialization.PrivateFormat.TraditionalOpenSSL) + each),
]


@pytest.mark.parametrize(("cause", "spoil"), WRONG)
def test_all_refuse_a_wrong_file_in_the_same_words(nodes, cause, spoil):
    path = Path(nodes.issue("peer/a").certificate)
    key, certificate = path.read_bytes().split(BEGIN)
    files = NodeCredentials(saved(path, spoil(key, BEGIN + certificate)))
    said = set()
    for read in (ClientTls, lambda f: SocketTls(f, False), lambda f: NodeContexts.read(f, "a")):
        with pytest.raises(BadConfiguration, match=cause) as error:
            read(files)
        said.add(str(error.value))
    assert len(said) == 1


async def test_an_intermediate_is_trusted_without_its_root_and_its_siblings(nodes):
    root = ca("root")
    team, sibling = ca("team", root), ca("sibling", root)
    saved(nodes.path / "authorities.pem", team.public_pem)
    node = nodes.start("a", tls=nodes.files(nodes.issue("peer/a", by=team)))
    assert await answers(nodes, node, nodes.issue("reader/x", by=team)) == [True, True]
    foreign = Path(nodes.issue("reader/x", by=sibling).certificate)
    saved(foreign, foreign.read_bytes() + sibling.public_pem + root.public_pem)
    assert await answers(nodes, node, Credentials(foreign)) == [False, False]
    own = nodes.issue("reader/x", by=team).certificate
    wary = Credentials(own, authorities=saved(nodes.path / "sibling.pem", sibling.public_pem))
    assert await answers(nodes, node, wary) == [False, False]


async def test_a_client_with_a_raft_name_accepts_a_mapped_node_at_its_host_alone(nodes):
    nodes.set_access('[names]\n"ip:127.0.0.1" = "peer/a"')
    node = nodes.start("a", tls=nodes.files(nodes.issue_with([LOOPBACK])))
    assert await answers(nodes, node, nodes.issue("writer/x")) == [True, True]
    assert await answers(nodes, node, nodes.issue("writer/x"), "localhost") == [False, False]


@pytest.mark.parametrize(
    "name", [x509.DNSName("db1.example.com"), LOOPBACK, x509.UniformResourceIdentifier('x://"')]
)
def test_a_node_without_a_raft_name_is_told_the_line_that_maps_it(nodes, name):
    files = nodes.files(nodes.issue_with([name]))
    with pytest.raises(BadConfiguration, match=r"below \[names\] in .*access.toml") as error:
        NodeContexts.read(files, "a")
    nodes.set_access("[names]\n" + re.findall("write (.*) below", str(error.value))[0])
    assert NodeContexts.read(files, "a").principal == Principal("demo", "peer", "a")
