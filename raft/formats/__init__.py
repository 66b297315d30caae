"""Binary formats that disk, wire and backups share: records, start histories and backup files.

These modules convert the core's values to bytes and back. Only `backup_file` and `partial_files`
open files, and none opens a socket. Whatever was written stays readable: each format has a version,
and golden bytes in the tests.
"""
