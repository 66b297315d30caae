"""Encrypted segments, snapshots and backups: AES-256-GCM, with a key for each file.

Format:

An encrypted segment, snapshot or backup uses AES-256-GCM. It has 256 added to its format version,
and contains a key note:

    key id    8 bytes   the beginning of HMAC-SHA-256 of b"raft key id" under the operator's key
    salt      16 bytes  random; the file's key is HKDF-SHA-256 of the operator's, with this salt and
                        the file's magic as its info
    checksum  u32       CRC-32 of both

An encrypted chunk is a nonce of 12 bytes, the ciphertext, and a tag of 16 bytes. The chunk's number
(u64) is the associated data. Lengths and checksums refer to the encrypted bytes.

- In a segment, the key note follows the header. The body of a frame is one chunk, with the frame's
  sequence as its number. An empty body stays empty.
- In a snapshot or backup, meta consists of the key note and chunk 0. The data chunks are numbered
  from 1, and an empty chunk ends them. The SHA-256 in the footer of a backup is all zeros.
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
    """Encrypted bytes failed authentication: they were modified, or moved to another position."""


class FileCipher:
    """Encrypts and decrypts the chunks of one file."""

    def __init__(self, key: bytes, salt: bytes, magic: bytes) -> None:
        self.key_id = key_id(key)
        self.note = _with_checksum(bytes.fromhex(self.key_id) + salt)
        self._aes = AESGCM(HKDF(SHA256(), KEY_BYTES, salt, magic).derive(key))
        # The chunk number cannot be the nonce: after a crash, a torn frame's number is reused.
        self._nonces = count(secrets.randbits(8 * NONCE_BYTES - 1))

    @classmethod
    def new(cls, keys: Keyring, magic: bytes) -> FileCipher | None:
        """Return the cipher of a new file, or None if new files are plain."""
        if not keys.writing_id:
            return None
        return cls(keys.keys[0], secrets.token_bytes(SALT_BYTES), magic)

    @classmethod
    def noted(cls, keys: Keyring, magic: bytes, note: bytes, path: str) -> FileCipher:
        """Return the cipher of an existing file, from the header field `note` that names its key.

        Raises:
            NotAuthentic: the note is damaged.
            BadConfiguration: the key is missing. This is not damage, and must not trigger a repair.
        """
        if len(note) != NOTE_BYTES or note != _with_checksum(note[:-4]):
            raise NotAuthentic("the header that names its encryption key is damaged")
        id, known = note[:KEY_ID_BYTES].hex(), {key_id(key): key for key in keys.keys}
        if id not in known:
            raise BadConfiguration(
                f"{path} is encrypted with the key {id}; available keys: "
                f"{', '.join(known) or 'none'}; give that key to a node in [encryption], or to a "
                "command with --encryption-keys"
            )
        return cls(known[id], note[KEY_ID_BYTES:-4], magic)

    def encrypt(self, number: int, plain: bytes) -> bytes:
        """Encrypt `plain` as chunk `number`."""
        nonce = next(self._nonces).to_bytes(NONCE_BYTES, "little")
        return nonce + self._aes.encrypt(nonce, plain, number.to_bytes(8, "little"))

    def decrypt(self, number: int, chunk: bytes) -> bytes:
        """Decrypt chunk `number`, or raise NotAuthentic."""
        try:
            nonce, rest = chunk[:NONCE_BYTES], chunk[NONCE_BYTES:]
            return self._aes.decrypt(nonce, rest, number.to_bytes(8, "little"))
        except (InvalidTag, ValueError):
            raise NotAuthentic("encrypted bytes were changed after they were written") from None


@define(eq=False)
class ChunkCipher:
    """Encrypts or decrypts the chunks of one snapshot or backup in order, if it has a cipher."""

    cipher: FileCipher | None = None
    _number: int = 0
    _has_ended: bool = False

    @classmethod
    def writing(cls, keys: Keyring, magic: bytes, meta: bytes) -> tuple[ChunkCipher, bytes]:
        """Return the cipher for a new file, and `meta` in the form in which it is stored."""
        cipher = FileCipher.new(keys, magic)
        return cls(cipher), cipher.note + cipher.encrypt(0, meta) if cipher else meta

    @classmethod
    def reading(
        cls, keys: Keyring, magic: bytes, version: int, stored: bytes, path: str
    ) -> tuple[ChunkCipher, bytes]:
        """Return the cipher of an existing file, and its decrypted metadata.

        Raises `NotAuthentic` if the header is damaged, and `BadConfiguration` if the key is
        missing.
        """
        if not version & ENCRYPTED:
            return cls(), stored
        cipher = FileCipher.noted(keys, magic, stored[:NOTE_BYTES], path)
        return cls(cipher), cipher.decrypt(0, stored[NOTE_BYTES:])

    @property
    def flag(self) -> int:
        """The flag to add to the file's format version: `ENCRYPTED`, or 0."""
        return ENCRYPTED if self.cipher else 0

    @property
    def added_bytes(self) -> int:
        """The number of bytes that encryption adds to each chunk."""
        return ADDED_BYTES if self.cipher else 0

    @property
    def is_whole(self) -> bool:
        """Whether the file may end here. An encrypted one must have had its final empty chunk."""
        return self.cipher is None or self._has_ended

    def encrypt(self, plain: bytes) -> bytes:
        """Return the next chunk in its stored form. Pass empty bytes to mark the end."""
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
