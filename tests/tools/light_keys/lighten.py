"""Encrypts the master key of the new store in RESTIC_REPOSITORY again, with the same password and the cheapest scrypt.

The format is that of "Keys, Encryption and MAC" in restic's design document: a nonce, AES-256 in counter mode, and Poly1305-AES.
"""

import base64
import hashlib
import json
import os
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

LIGHT = {"N": 128, "r": 1, "p": 1}
NONCE_BYTES = 16
MAC_BYTES = 16


def derive(record: dict[str, Any]) -> bytes:
    password = os.environb[b"RESTIC_PASSWORD"]
    salt = base64.b64decode(record["salt"])
    return hashlib.scrypt(password, salt=salt, n=record["N"], r=record["r"], p=record["p"], maxmem=1 << 30, dklen=64)


def crypt(key: bytes, nonce: bytes, data: bytes) -> bytes:
    return Cipher(algorithms.AES(key[:32]), modes.CTR(nonce)).encryptor().update(data)


def mac(key: bytes, nonce: bytes, data: bytes) -> bytes:
    mask = Cipher(algorithms.AES(key[32:48]), modes.ECB()).encryptor().update(nonce)
    return Poly1305.generate_tag(key[48:] + mask, data)


def lighten(file: Path) -> None:
    record = json.loads(file.read_bytes())
    sealed = base64.b64decode(record["data"])
    nonce = sealed[:NONCE_BYTES]
    master_key = crypt(derive(record), nonce, sealed[NONCE_BYTES:-MAC_BYTES])

    record |= LIGHT
    key = derive(record)
    encrypted = crypt(key, nonce, master_key)
    record["data"] = base64.b64encode(nonce + encrypted + mac(key, nonce, encrypted)).decode()
    content = json.dumps(record).encode()
    # The file keeps its block, since a scenario may have filled the disk. Its name is its hash.
    with file.open("r+b") as opened:
        opened.write(content)
        opened.truncate()
    file.rename(file.with_name(hashlib.sha256(content).hexdigest()))


if __name__ == "__main__":
    (only_key,) = Path(os.environ["RESTIC_REPOSITORY"], "keys").iterdir()
    lighten(only_key)
