"""raft certs: manage a cluster's certificate authority (CA), certificates and tokens."""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import click

from raft.cli.cluster_options import json_option
from raft.cli.json_output import print_result
from raft.errors import BadConfiguration
from raft.security.access import hashed
from raft.security.authority import (
    AUTHORITY_DAYS,
    AUTHORITY_FILE,
    CERTIFICATE_DAYS,
    TLS_DIRECTORY,
    Authority,
    found_directory,
)
from raft.security.certificates import CertificateFacts, moment, read_certificates
from raft.security.credentials import AUTHORITIES_FILE
from raft.security.names import Principal, is_word
from raft.security.private_files import read_guarded, write_private

RENEWED_SHARE: Final = 1 / 3
DAY_SECONDS: Final = 86_400

_FILE: Final = click.Path(path_type=Path, dir_okay=False)
_directory = click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
_DAYS: Final = click.IntRange(1, AUTHORITY_DAYS)


def without_dash(_context: object, _parameter: object, file: Path) -> Path:
    """Refuse `-`, which would put a secret into a file of that name."""
    if file.name == "-":
        raise click.BadParameter("a secret is not written to standard output; name a file")
    return file


@click.group()
def certs() -> None:
    """Create, renew and inspect certificates and tokens.

    The files are in DIRECTORY/tls, where `raft init --tls` writes them. authority.pem holds the
    private key of the certificate authority (CA) and can sign any name. Only these commands need
    it, so keep it off the nodes. Running nodes reload changed files within 10 seconds, or on
    SIGHUP.
    """


@certs.command()
@_directory
@click.argument("nodes", nargs=-1)
@click.option("--cluster", required=True, help="The cluster's name, as in node.cluster.")
@json_option
def init(directory: Path, nodes: Sequence[str], cluster: str, as_json: bool) -> None:
    """Create a CA, and certificates for NODES and for three clients."""
    for word in (cluster, *nodes):
        if not is_word(word):
            raise click.UsageError(
                f"{word!r} is not a valid name; use letters, digits, '.', '_', '-'"
            )
    directory /= TLS_DIRECTORY
    found_directory(directory, cluster, dict.fromkeys(nodes, ()))
    message = f"Wrote {directory}. Keep {AUTHORITY_FILE} off the nodes."
    print_result(as_json, message, directory=str(directory))


@certs.command()
@_directory
@click.argument("name")
@click.option(
    "--host",
    "hosts",
    multiple=True,
    help="A host name or IP address of the node, for clients such as curl.",
)
@click.option(
    "--days", type=_DAYS, default=CERTIFICATE_DAYS, show_default=True, help="Validity in days."
)
@json_option
def issue(directory: Path, name: str, hosts: Sequence[str], days: int, as_json: bool) -> None:
    """Issue a key and certificate for NAME, and write them to ID.pem.

    NAME is peer/ID for a node, or admin/ID, writer/ID or reader/ID for a client.
    """
    directory, authority = authority_in(directory)
    principal = _named(authority.cluster, name)
    path = unused(directory / f"{principal.id}.pem")
    write_private(path, authority.issue(principal, hosts, days))
    message = f"Wrote {path} for {principal.uri}. Install it with {AUTHORITIES_FILE} beside it."
    print_result(as_json, message, file=str(path), name=principal.uri)


@certs.command()
@_directory
@click.option("--all", "everything", is_flag=True, help="Also renew certificates that are not due.")
@click.option("--days", type=_DAYS, help="Validity in days; by default the same as before.")
@json_option
def renew(directory: Path, everything: bool, days: int | None, as_json: bool) -> None:
    """Renew certificates, each with a new key.

    A certificate is due if it is in the last third of its validity period, or if a previous CA
    signed it.
    """
    directory, authority = authority_in(directory)
    now, renewed = time.time(), []
    for path, principal, old in list(_issued(directory, authority)):
        if everything or old.ends_soon(now, RENEWED_SHARE) or not authority.has_signed(old.parsed):
            life = days or max(1, round((old.ends_at - old.begins_at) / DAY_SECONDS))
            write_private(path, authority.issue(principal, old.hosts, life))
            renewed.append(str(path))
    message = "\n".join(f"Renewed {path}" for path in renewed)
    print_result(
        as_json,
        message or "No certificate is due for renewal; --all renews them anyway.",
        renewed=renewed,
    )
    if (root := CertificateFacts.of(authority.certificate)).ends_soon(now):
        click.echo(
            f"The CA certificate expires at {moment(root.ends_at)}; see `raft certs rollover`.",
            err=True,
        )


@certs.command()
@_directory
@click.option("--finish", is_flag=True, help="Stop trusting the previous CA.")
@json_option
def rollover(directory: Path, finish: bool, as_json: bool) -> None:
    """Replace the CA; both the old and the new one are trusted until --finish."""
    directory, authority = authority_in(directory)
    trusted = directory / AUTHORITIES_FILE
    if finish:
        for path, _, certificate in _issued(directory, authority):
            if not authority.has_signed(certificate.parsed):
                raise BadConfiguration(
                    f"{path} was signed by a previous CA; run `raft certs renew`"
                )
        write_private(trusted, authority.public_pem)
        message = f"Copy {trusted} to all nodes and clients: it now contains only the new CA."
        print_result(as_json, message, file=str(trusted))
        return
    new = Authority.new(authority.cluster)
    # The new CA is added to the trusted ones first, so that it never signs while it is untrusted.
    write_private(trusted, new.public_pem + read_guarded(trusted, secret=False))
    write_private(directory / AUTHORITY_FILE, new.pem)
    message = f"Copy {trusted} to all nodes and clients, then run `raft certs renew`."
    print_result(as_json, message, file=str(trusted))


@certs.command()
@click.argument("file", type=_FILE)
@json_option
def show(file: Path, as_json: bool) -> None:
    """Show the certificates in FILE; exit with 1 if one is expired or not yet valid."""
    now, found = time.time(), read_certificates(file)
    message = "\n\n".join("\n".join(_explained(each, now)) for each in found)
    facts = [{"names": e.names, "begins_at": e.begins_at, "ends_at": e.ends_at} for e in found]
    print_result(as_json, message, certificates=facts)
    if not all(each.begins_at <= now <= each.ends_at for each in found):
        raise click.ClickException(
            f"{file} is not valid now: a certificate in it has expired or is not valid yet"
        )


@certs.command()
@click.argument("name")
@click.argument("file", type=_FILE, callback=without_dash)
@json_option
def token(name: str, file: Path, as_json: bool) -> None:
    """Create a token for NAME in FILE, and print the line to add to [tokens]."""
    principal = _named("any", name)
    if principal.role == "peer":
        raise click.UsageError(
            "a node needs a certificate, and cannot use a token; see `raft certs issue`"
        )
    secret = secrets.token_urlsafe(32).encode()
    write_private(unused(file), secret + b"\n")
    print_result(
        as_json, f'"{principal}" = "{hashed(secret)}"', name=str(principal), hash=hashed(secret)
    )


def authority_in(directory: Path) -> tuple[Path, Authority]:
    """Load the CA from `directory`/tls or `directory`; return where it was found, and the CA."""
    for each in (directory / TLS_DIRECTORY, directory):
        if (each / AUTHORITY_FILE).exists():
            return each, Authority.read(each / AUTHORITY_FILE)
    raise BadConfiguration(
        f"{directory / TLS_DIRECTORY / AUTHORITY_FILE} does not exist; run this command where the "
        "cluster's CA is kept, or create a CA with `raft certs init`"
    )


def unused(path: Path) -> Path:
    """Return `path`; raise BadConfiguration if it exists or if its directory does not."""
    if os.path.lexists(path):
        raise BadConfiguration(f"{path} already exists; choose another name, or remove it")
    if not path.parent.is_dir():
        raise BadConfiguration(f"{path.parent} is not a directory; create it first")
    return path


def _named(cluster: str, name: str) -> Principal:
    try:
        return Principal.named(cluster, name)
    except ValueError as error:
        raise click.UsageError(str(error)) from None


def _issued(directory: Path, by: Authority) -> Iterator[tuple[Path, Principal, CertificateFacts]]:
    """Yield each file that holds a key and a certificate for the cluster of the CA `by`."""
    for path in sorted(directory.glob("*.pem")):
        content = read_guarded(path, secret=False)
        if b"PRIVATE KEY-----" in content and b"CERTIFICATE-----" in content:
            found = read_certificates(path)[0]
            if found.principal is not None and found.principal.cluster == by.cluster:
                yield path, found.principal, found


def _explained(certificate: CertificateFacts, now: float) -> Iterator[str]:
    name, parsed = certificate.principal, certificate.parsed
    state = f"{int((certificate.ends_at - now) / DAY_SECONDS)} days left"
    if not certificate.begins_at <= now <= certificate.ends_at:
        state = "expired" if now > certificate.ends_at else "not valid yet"
    nameless = (
        "a certificate authority"
        if parsed.subject == parsed.issuer
        else "no raft://CLUSTER/ROLE/ID"
    )
    lines = {
        "name": f"{name} of the cluster {name.cluster}" if name else nameless,
        "all names": " ".join(certificate.names),
        "subject": parsed.subject.rfc4514_string(),
        "signed by": parsed.issuer.rfc4514_string(),
        "valid": f"{moment(certificate.begins_at)} to {moment(certificate.ends_at)}: {state}",
    }
    for label, text in lines.items():
        if text:
            yield f"{label:<10} {text if text.isprintable() else ascii(text)}"
