"""TLS credentials: the files with which a client or node authenticates itself and others."""

from __future__ import annotations

import os
import re
from typing import Final

from attrs import field, frozen

from raft.errors import BadConfiguration
from raft.security.private_files import read_guarded
from raft.text_files import decode_text

AUTHORITIES_FILE: Final = "authorities.pem"
TLS_VERSIONS: Final = ("1.2", "1.3")

_TOKEN: Final = re.compile(r"[!-~]{22,255}")


def _path(path: str | os.PathLike[str] | None) -> str:
    # The files are read again later, perhaps from another working directory.
    return os.path.abspath(os.path.expanduser(path)) if path else ""


@frozen
class Credentials:
    """The PEM files of a client that connects with TLS. They are read again when they change.

    Attributes:
        certificate: the certificate, then its intermediates; empty for a client with a token.
        key: its key, without a passphrase; by default in the file of `certificate`.
        authorities: the CAs that sign nodes, roots or intermediates; by default `authorities.pem`
            beside `certificate`.
    """

    certificate: str = field(default="", converter=_path)
    key: str = field(default="", converter=_path)
    authorities: str = field(default="", converter=_path)

    def __attrs_post_init__(self) -> None:
        if not self.certificate and (self.key or not self.authorities):
            raise BadConfiguration(
                "TLS needs a certificate, or else the trusted CAs (authorities) and a token"
            )

    @property
    def key_file(self) -> str:
        """The file with the key; empty without a certificate."""
        return self.key or self.certificate

    @property
    def authorities_file(self) -> str:
        """The file with the CA certificates that are trusted to sign the nodes' certificates."""
        return self.authorities or os.path.join(os.path.dirname(self.certificate), AUTHORITIES_FILE)


@frozen
class NodeCredentials(Credentials):
    """The table `[tls]` of a node, for `NodeSettings.tls`.

    Attributes:
        client_authorities: more roots, which sign clients only.
        access: the access file, with tokens, mappings for other CAs' names, and denied names.
        minimum: the oldest version of TLS that clients may speak.
        cluster: the cluster's name in certificates; by default the one in the node's certificate.
    """

    client_authorities: str = field(default="", converter=_path)
    access: str = field(default="", converter=_path)
    minimum: str = "1.3"
    cluster: str = ""

    def __attrs_post_init__(self) -> None:
        if not self.certificate:
            raise BadConfiguration("tls.certificate: a node needs one; see `raft certs issue`")
        if self.minimum not in TLS_VERSIONS:
            raise BadConfiguration(f'tls.minimum: expected "1.2" or "1.3", got {self.minimum!r}')


def checked_token(token: object, where: str = "token") -> str:
    """Return `token` if it is well-formed, or raise a BadConfiguration that does not reveal it."""
    if not isinstance(token, str) or not _TOKEN.fullmatch(token):
        raise BadConfiguration(
            f"{where}: a token is one word of 22 to 255 ASCII characters; "
            "`raft certs token` makes one"
        )
    return token


def read_token(path: str | os.PathLike[str]) -> str:
    """Return the token in a file; raise BadConfiguration if it has none or is not private."""
    text = decode_text(read_guarded(path, secret=True), "replace")
    return checked_token(text.strip(), str(path))
