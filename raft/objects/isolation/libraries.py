"""Tells the application's modules from those of libraries, wherever either is installed.

A library is known by its name. Any other module with Python code counts as the application's,
because nothing tells a second package of the application from one that somebody else has written.
"""

from __future__ import annotations

import os
import sys
from typing import Final

LIBRARIES: Final = frozenset(
    # txraft and what it needs.
    """OpenSSL attr attrs automat click constantly cronsim cryptography hyperlink idna incremental
    msgpack msgspec prometheus_client raft rich service_identity time_machine twisted
    typing_extensions tzdata zlib_ng zope""".split()
    # Those of whose objects and functions txraft knows something.
    + """annotated_types dateutil django loguru orjson pydantic pydantic_core pydantic_extra_types
    pydantic_settings pytz sqlalchemy sqlmodel structlog typing_inspection""".split()
    # Common ones whose code would take long to read.
    + """aiohttp asgiref babel boto3 botocore celery fastapi flask httpcore httpx jinja2 numpy
    opentelemetry pandas psycopg psycopg2 redis requests scipy sentry_sdk starlette urllib3
    werkzeug yaml""".split()
)
"""The top-level packages of the libraries, besides the standard library."""

_STANDARD_DIRECTORY: Final = os.path.dirname(os.__file__) + os.sep


def is_application(module: str, file: str, own_module: str) -> bool:
    """Return whether a module is in the package of `own_module`, or else in no library.

    The `file` of code that has none begins with "<".
    """
    package = module.partition(".")[0]
    if package == own_module.partition(".")[0]:
        return True
    if package in LIBRARIES or file.startswith("<"):
        return False
    if package in sys.stdlib_module_names:
        # A file of the application, such as statistics.py, may hide the standard module.
        return file.endswith(".py") and not file.startswith(_STANDARD_DIRECTORY)
    return True
