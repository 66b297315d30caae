"""Encrypted segments, snapshots and backups: AES-256-GCM, with a key for each file.

Such a file has 256 added to its version, so older programs refuse it. It has a key note:

    key id    8 bytes   the beginning of HMAC-SHA-256 of b"raft key id" under the operator's key
    salt      16 bytes  random; the file's key is HKDF-SHA-256 of the operator's, with this salt and
                        the file's magic as its info
    checksum  u32       CRC-32 of both

An encrypted piece is a nonce of 12 bytes, the ciphertext, and a tag of 16 bytes. Its number (u64)
is the associated data. Lengths and checksums count the encrypted bytes.

- In a segment the note follows the header. The body of a frame is a piece with the frame's
  sequence as its number; an empty body stays empty.
- In a snapshot or backup, meta is the note and piece 0. The chunks are the pieces from 1 on, and an
  empty piece ends them. The SHA-256 in the footer of a backup is zeros.
"""

from __future__ import annotations

import secrets
from itertools import count
from typing import Final

from attrs import define
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from zlib_ng.zlib_ng import crc32

from raft.errors import BadConfiguration
from raft.security.keys import KEY_BYTES, KEY_ID_BYTES, Keyring, key_id

ENCRYPTED: Final = 256
SALT_BYTES: Final = 16
NOTE_BYTES: Final = KEY_ID_BYTES + SALT_BYTES + 4
NONCE_BYTES: Final = 12
ADDED_BYTES: Final = NONCE_BYTES + 16


class NotAuthentic(ValueError):
    """Bytes are not what the holder of the key wrote in their place."""


class FileCipher:
    """Encrypts and decrypts the pieces of one file."""

    def __init__(self, key: bytes, salt: bytes, magic: bytes) -> None:
        self.key_id = key_id(key)
        self.note = _with_checksum(bytes.fromhex(self.key_id) + salt)
        self._aes = AESGCM(HKDF(SHA256(), KEY_BYTES, salt, magic).derive(key))
        # A piece's number would not do: after a crash, other bytes get that of a torn frame.
        self._nonces = count(secrets.randbits(8 * NONCE_BYTES - 1))

    @classmethod
    def new(cls, keys: Keyring, magic: bytes) -> FileCipher | None:
        """Return the cipher of a new file, or None if new files are plain."""
        if not keys.writing_id:
            return None
        return cls(keys.keys[0], secrets.token_bytes(SALT_BYTES), magic)

    @classmethod
    def noted(cls, keys: Keyring, magic: bytes, note: bytes, path: str) -> FileCipher:
        """Return the cipher of the file with the key note `note`.

        Raises:
            NotAuthentic: the note is damaged.
            BadConfiguration: its key is missing. That is no damage: nothing may be repaired.
        """
        if len(note) != NOTE_BYTES or note != _with_checksum(note[:-4]):
            raise NotAuthentic("the note of its key is damaged")
        id, known = note[:KEY_ID_BYTES].hex(), {key_id(key): key for key in keys.keys}
        if id not in known:
            raise BadConfiguration(
                f"{path} is encrypted with the key {id}; keys at hand: {', '.join(known) or 'none'}"
                "; give that key to a node by [encryption], to a command by --encryption-keys"
            )
        return cls(known[id], note[KEY_ID_BYTES:-4], magic)

    def encrypt(self, number: int, plain: bytes) -> bytes:
        """Return piece `number`."""
        nonce = next(self._nonces).to_bytes(NONCE_BYTES, "little")
        return nonce + self._aes.encrypt(nonce, plain, number.to_bytes(8, "little"))

    def decrypt(self, number: int, chunk: bytes) -> bytes:
        """Return the content of piece `number`, or raise NotAuthentic."""
        try:
            nonce, rest = chunk[:NONCE_BYTES], chunk[NONCE_BYTES:]
            return self._aes.decrypt(nonce, rest, number.to_bytes(8, "little"))
        except (InvalidTag, ValueError):
            raise NotAuthentic("encrypted bytes were changed") from None


@define(eq=False)
class ChunkCipher:
    """The meta and chunks of one snapshot or backup, in order; without a cipher they pass."""

    cipher: FileCipher | None = None
    _number: int = 0
    _has_ended: bool = False

    @classmethod
    def writing(cls, keys: Keyring, magic: bytes, meta: bytes) -> tuple[ChunkCipher, bytes]:
        """Begin a file; return its meta as it is stored, too."""
        cipher = FileCipher.new(keys, magic)
        return cls(cipher), cipher.note + cipher.encrypt(0, meta) if cipher else meta

    @classmethod
    def reading(
        cls, keys: Keyring, magic: bytes, version: int, stored: bytes, path: str
    ) -> tuple[ChunkCipher, bytes]:
        """Open a file; return its plain meta, too. Raises as `FileCipher.noted` does."""
        if not version & ENCRYPTED:
            return cls(), stored
        cipher = FileCipher.noted(keys, magic, stored[:NOTE_BYTES], path)
        return cls(cipher), cipher.decrypt(0, stored[NOTE_BYTES:])

    @property
    def flag(self) -> int:
        """What is added to the file's version."""
        return ENCRYPTED if self.cipher else 0

    @property
    def added_bytes(self) -> int:
        """What is added to each chunk."""
        return ADDED_BYTES if self.cipher else 0

    @property
    def is_whole(self) -> bool:
        """Whether the chunks may end here."""
        return self.cipher is None or self._has_ended

    def encrypt(self, plain: bytes) -> bytes:
        """Return the next chunk as it is stored; the last one is empty."""
        self._number += 1
        return self.cipher.encrypt(self._number, plain) if self.cipher else plain

    def decrypt(self, stored: bytes) -> bytes:
        """Return the content of the next chunk, or raise NotAuthentic."""
        self._number += 1
        plain = self.cipher.decrypt(self._number, stored) if self.cipher else stored
        self._has_ended = not plain
        return plain


def _with_checksum(content: bytes) -> bytes:
    return content + crc32(content).to_bytes(4, "little")
